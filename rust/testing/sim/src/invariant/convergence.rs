//! Checks that after the faults are healed, the cluster elects one leader within ten election timeouts, and that every replica
//! then reaches the same index and state hash.

use consensus::has_member;

use crate::host::{Host, Part};

use super::replay::Replay;

/// Returns the nodes whose disk is intact. A node with a damaged disk stays out of the cluster until it is replaced.
fn sound(hosts: &[Host]) -> impl Iterator<Item = &Host> {
    hosts.iter().filter(|h| !h.disk.is_rotten())
}

/// Returns whether all running members follow the same leader, and that leader has committed an entry in its term.
pub fn one_leader(hosts: &[Host]) -> bool {
    let leaders = hosts.iter().filter_map(|h| h.process.as_ref()).filter(|p| p.raft.driver().is_leader());
    let Some(newest) = leaders.filter_map(|p| p.consensus()).max_by_key(|c| c.term()) else { return false };
    let configuration = newest.configuration().clone();
    let hosts: Vec<&Host> = sound(hosts).filter(|h| h.up() && has_member(&configuration, h.raft_id)).collect();
    let mut leaders = hosts.iter().map(|h| h.process.as_ref().and_then(|p| p.consensus()).map(|c| (c.leader(), c.term())));
    let Some(Some(first)) = leaders.next() else { return false };
    let established = hosts
        .iter()
        .filter_map(|h| h.process.as_ref())
        .any(|p| p.raft.driver().is_leader() && p.consensus().is_some_and(|c| c.raft_id() == first.0 && c.committed_in_term()));
    first.0 != 0 && established && leaders.all(|l| l == Some(first))
}

/// Returns whether all members have applied the whole log and have the same state hash as the reference state machine (`replay`).
pub fn equal(hosts: &[Host], replay: &Replay) -> bool {
    let last = replay.last();
    sound(hosts).filter(|h| h.part == Part::Member).all(|host| {
        let Some(process) = &host.process else { return false };
        let Some(machine) = process.apply.machine() else { return false };
        let consensus = process.consensus();
        machine.applied_index() == last
            && (host.observer || consensus.is_some_and(|c| c.last_index() == last))
            && Some(machine.hash()) == replay.entry(last).map(|e| e.state)
    })
}

pub fn describe(hosts: &[Host]) -> String {
    let one = |host: &Host| {
        let Some(process) = &host.process else { return format!("{}: down", host.node_id) };
        let applied = applied_index(host);
        let Some(c) = process.consensus() else { return format!("{}: observer applied {applied}", host.node_id) };
        format!(
            "{}: {} term {} leader {} last {} commit {} applied {applied}",
            host.node_id,
            c.role().name(),
            c.term(),
            c.leader(),
            c.last_index(),
            c.commit_index()
        )
    };
    // There may be many observers, so describe only 12 members: the voters, and the observers that have applied the least.
    let mut members: Vec<&Host> = hosts.iter().filter(|h| h.part == Part::Member).collect();
    members.sort_by_key(|host| host.observer.then(|| applied_index(host)));
    members.into_iter().take(12).map(one).collect::<Vec<_>>().join("; ")
}

fn applied_index(host: &Host) -> u64 {
    let machine = host.process.as_ref().and_then(|process| process.apply.machine());
    machine.map_or(0, |machine| machine.applied_index())
}
