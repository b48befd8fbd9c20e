//! Detects two running processes with the same Raft id. This happens when a data directory is copied, for example in a machine
//! image.
//!
//! A normal restart also produces a second process with the same id, but the old process then never connects again. So an older
//! process counts as still running only if it reconnects [`RETURNS`] times after a newer one has appeared. In that case the newer
//! process must stop.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Maximum number of Raft ids to track.
const IDS_MAX: usize = 1_024;
/// Maximum number of processes to track per Raft id. The most recent ones are kept.
const PROCESSES_MAX: usize = 8;
/// Number of times that an older process must reconnect, after a newer one with the same Raft id has appeared, to count as still
/// running. Once is not enough, because a `Hello` from a dead process may have been delayed, for example by a proxy.
const RETURNS: u32 = 2;

#[derive(Default)]
pub(crate) struct Twins {
    heard: BTreeMap<u64, Heard>,
}

#[derive(Default)]
struct Heard {
    /// The processes with this Raft id, in the order in which they were first seen.
    processes: Vec<Process>,
    /// The incarnation (a random id chosen at each process start) of the process that sent the most recent `Hello`.
    last: u64,
}

struct Process {
    incarnation: u64,
    from: SocketAddr,
    /// Number of times that this process has connected right after a different process with the same Raft id. The count restarts
    /// when a new process appears.
    returns: u32,
}

/// A conflict in which an earlier process with the same Raft id is still running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Later {
    /// The address of the process that was seen first. The next field, `later`, is the address of the duplicate. Ports are
    /// included only if both run on the same host.
    pub first: String,
    pub later: String,
}

impl Twins {
    /// Records a `Hello` from a process. If an older process with the same Raft id is still running, returns the addresses of
    /// both, and the sender of this `Hello` must stop.
    pub fn heard(&mut self, raft_id: u64, incarnation: u64, from: SocketAddr) -> Option<Later> {
        if self.heard.len() >= IDS_MAX && !self.heard.contains_key(&raft_id) {
            self.heard.pop_first();
        }
        let Heard { processes, last } = self.heard.entry(raft_id).or_default();
        let changed = std::mem::replace(last, incarnation) != incarnation;
        let Some(at) = processes.iter().position(|p| p.incarnation == incarnation) else {
            // This is a new process, which usually means that the node has restarted. Reset the reconnect counts, so that older
            // processes must show again that they are running.
            processes.iter_mut().for_each(|p| p.returns = 0);
            if processes.len() >= PROCESSES_MAX {
                processes.remove(0);
            }
            processes.push(Process { incarnation, from, returns: 0 });
            return None;
        };
        processes[at].from = from;
        processes[at].returns += u32::from(changed && at + 1 < processes.len());
        let first = processes[..at].iter().find(|p| p.returns >= RETURNS)?.from;
        let name = |address: SocketAddr| if first.ip() == from.ip() { address.to_string() } else { address.ip().to_string() };
        Some(Later { first: name(first), later: name(from) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(said: &[(u64, &str)]) -> Vec<bool> {
        let mut twins = Twins::default();
        said.iter().map(|(incarnation, from)| twins.heard(7, *incarnation, from.parse().expect("an address")).is_some()).collect()
    }

    const A: &str = "10.0.0.2:50001";
    const B: &str = "10.0.0.7:50002";

    /// A node restarts repeatedly, and each time one `Hello` from its previous process arrives late. No process has to stop.
    #[test]
    fn a_restarted_node_is_not_a_duplicate() {
        assert_eq!(run(&[(1, A), (1, A), (2, A), (1, A), (2, A), (2, A), (3, A), (2, A), (3, A)]), [false; 9]);
    }

    /// Two processes with the same Raft id keep reconnecting. The one that was seen second must stop. The first keeps running,
    /// even after it restarts.
    #[test]
    fn the_later_of_two_running_processes_must_stop() {
        let said = [(1, A), (2, B), (1, A), (2, B), (1, A), (2, B), (1, A), (2, B), (3, A), (3, A)];
        assert_eq!(run(&said), [false, false, false, false, false, true, false, true, false, false]);
    }

    #[test]
    fn ports_are_shown_only_for_processes_on_the_same_host() {
        let name = |other: &str| {
            let mut twins = Twins::default();
            let said = [(1, A), (2, other), (1, A), (2, other), (1, A), (2, other)];
            let last = said.map(|(incarnation, from)| twins.heard(7, incarnation, from.parse().expect("an address")));
            last.into_iter().flatten().last().map(|found| (found.first, found.later)).expect("a twin")
        };
        assert_eq!(name(B), ("10.0.0.2".to_owned(), "10.0.0.7".to_owned()));
        assert_eq!(name("10.0.0.2:9"), (A.to_owned(), "10.0.0.2:9".to_owned()));
    }
}
