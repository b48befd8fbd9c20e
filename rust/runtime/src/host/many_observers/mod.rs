//! [`ObserverHost`] runs many observers in one process, without HTTP. They serve as read replicas and relay the log to other
//! observers.
//!
//! Invariants:
//! * One thread runs the network, the driver and the state machine of every observer. A second thread flushes, and a temporary
//!   thread receives each snapshot.
//! * Each observer has its own directory, identity and address.
//! * An observer that fails logs the reason and stops without affecting the others.
//! * No observer can starve the others. Its work each time it runs is bounded by its network buffers and by the limit on
//!   unacknowledged entries that it is sent.

mod hosted;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use node::Event;
use serde::Deserialize;
use store::StateStore;
use store::rocks::make_room_for_nodes;
use transport::{NetGroup, NetHandle};

use crate::host::config::{Config, ConfigError, NodeRole};
use crate::host::disk_thread::merge_small_tables;
use crate::host::raft_thread::ToRaft;
use crate::host::service::{OpenError, other};
use crate::host::state_cell::StateCell;
use crate::host::threads::spawn_vital;
use crate::telemetry::Trace;

use hosted::Hosted;

/// Maximum number of observers in one process.
const COUNT_MAX: usize = 256;
/// Maximum time to wait for network events, and so the longest delay before a stop request is noticed.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// The settings for [`ObserverHost::open`]: a template for each observer's settings, and the number of observers.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostConfig {
    /// The observers are named `<prefix>-<n>`, with `n` counting up from `first`.
    pub prefix: String,
    #[serde(default = "one")]
    pub first: usize,
    pub count: usize,
    /// Template for each observer's settings. `data_dir` gets one subdirectory per observer. The observers listen on consecutive
    /// ports starting at `raft_listen`, or on free ports if its port is 0. `node_id` and `role` are overwritten.
    pub node: Config,
}

fn one() -> usize {
    1
}

impl HostConfig {
    /// Parses and validates settings.
    ///
    /// # Errors
    /// Fails if the JSON does not match [`HostConfig`] or a field is invalid.
    pub fn from_json(json: &[u8]) -> Result<Self, ConfigError> {
        let config: Self = serde_json::from_slice(json)
            .map_err(|error| ConfigError { field: "config".to_owned(), problem: error.to_string() })?;
        config.each()?;
        Ok(config)
    }

    /// Returns the settings of each observer.
    fn each(&self) -> Result<Vec<Config>, ConfigError> {
        let fail = |field: &str, problem: String| Err(ConfigError { field: field.to_owned(), problem });
        if !(1..=COUNT_MAX).contains(&self.count) {
            return fail("count", format!("must be between 1 and {COUNT_MAX}, got {}", self.count));
        }
        if self.prefix.is_empty() {
            return fail("prefix", "must not be empty".to_owned());
        }
        let listen = self.node.listen()?;
        let last_port = usize::from(listen.port()) + self.count - 1;
        if listen.port() != 0 && last_port > usize::from(u16::MAX) {
            return fail(
                "raft_listen",
                format!(
                    "{} consecutive ports starting at {} would go beyond port 65535. Choose a lower port",
                    self.count,
                    listen.port()
                ),
            );
        }
        (0..self.count).map(|at| self.one(at, listen)).collect()
    }

    fn one(&self, at: usize, listen: SocketAddr) -> Result<Config, ConfigError> {
        let mut config = self.node.clone();
        config.node_id = format!("{}-{}", self.prefix, self.first + at);
        config.role = NodeRole::Observer;
        config.data_dir = self.node.data_dir.join(&config.node_id);
        let port = if listen.port() == 0 { 0 } else { listen.port() + at as u16 };
        config.raft_listen = SocketAddr::new(listen.ip(), port).to_string();
        config.validate()?;
        Ok(config)
    }
}

/// A flush request. The result is sent back to the observer.
pub(super) struct Flush {
    pub state: Arc<StateCell>,
    pub answer: Sender<ToRaft>,
    pub net: NetHandle,
}

/// A set of opened observers, which [`ObserverHost::run`] runs on the calling thread.
pub struct ObserverHost {
    hosted: Vec<Hosted>,
    group: NetGroup,
}

impl ObserverHost {
    /// Opens the data directory and the port of every observer.
    ///
    /// # Errors
    /// Fails like [`crate::Service::open`]. The message starts with the observer's name.
    pub fn open(config: &HostConfig) -> Result<Self, OpenError> {
        let trace = Arc::new(Trace::open(&config.node.apply_trace).map_err(other)?);
        make_room_for_nodes(config.count);
        let (flushes, requests) = unbounded();
        let group = NetGroup::new(config.count).map_err(other)?;
        let mut hosted = Vec::with_capacity(config.count);
        for settings in config.each()? {
            let name = settings.node_id.clone();
            let opened = Hosted::open(settings, flushes.clone(), trace.clone());
            let opened = opened.map_err(|error| OpenError::Other(format!("{name}: {error}")))?;
            group.add(hosted.len(), opened.net()).map_err(other)?;
            hosted.push(opened);
        }
        // The flush thread exits when the last observer is dropped.
        spawn_vital("flush", move || flush_all(&requests)).map_err(other)?;
        Ok(Self { hosted, group })
    }

    /// Runs until `stop` is set or all observers have failed. Each remaining observer then notifies its parent and children and
    /// flushes its state. Returns the number of observers that had failed.
    ///
    /// # Errors
    /// Fails if the network cannot be polled.
    pub fn run(mut self, stop: &AtomicBool) -> std::io::Result<usize> {
        let mut ready: Vec<usize> = (0..self.hosted.len()).collect();
        // Cache when each observer must run next, because that time changes only while the observer runs. Another thread that has
        // an event for it wakes it through its network poller.
        let mut due_at: Vec<Option<Instant>> = vec![None; self.hosted.len()];
        while !stop.load(Ordering::Acquire) && self.hosted.iter().any(Hosted::lives) {
            for key in ready.drain(..) {
                let hosted = &mut self.hosted[key];
                hosted.turn();
                due_at[key] = hosted.lives().then(|| Instant::now() + hosted.due_in());
            }
            let now = Instant::now();
            let first = due_at.iter().flatten().min().map_or(WAIT_MAX, |at| at.saturating_duration_since(now));
            self.group.wait(first.min(WAIT_MAX), &mut ready)?;
            let now = Instant::now();
            ready.extend((0..due_at.len()).filter(|key| due_at[*key].is_some_and(|at| at <= now)));
            ready.sort_unstable();
            ready.dedup();
        }
        let failed = self.hosted.iter().filter(|h| !h.lives()).count();
        self.hosted.iter_mut().filter(|h| h.lives()).for_each(Hosted::stop);
        Ok(failed)
    }
}

fn flush_all(requests: &Receiver<Flush>) {
    while let Ok(Flush { state, answer, net }) = requests.recv() {
        let state = state.get();
        let done = match state.flush() {
            Ok(applied_index) => ToRaft::event(Event::Flushed { applied_index }),
            Err(error) => ToRaft::Halt(format!("the state cannot be flushed: {error}")),
        };
        // Sending fails only if the observer has already stopped.
        let _ = answer.send(done);
        net.resume();
        merge_small_tables(&state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(change: &str) -> String {
        format!(
            r#"{{"prefix":"o","count":3,"node":{{"data_dir":"/d","raft_listen":"127.0.0.1:7000","cluster":[{{"node_id":"a","address":"b:1"}}]}}{change}}}"#
        )
    }

    #[test]
    fn each_observer_has_its_own_name_directory_and_port() {
        let config = HostConfig::from_json(json("").as_bytes()).expect("valid");
        let each = config.each().expect("valid");
        let shown: Vec<_> = each.iter().map(|c| (c.node_id.as_str(), c.data_dir.as_path(), c.raft_listen.as_str())).collect();
        assert_eq!(shown[0], ("o-1", std::path::Path::new("/d/o-1"), "127.0.0.1:7000"));
        assert_eq!(shown[2], ("o-3", std::path::Path::new("/d/o-3"), "127.0.0.1:7002"));
        assert!(each.iter().all(|c| c.role == NodeRole::Observer));
    }

    #[test]
    fn errors_name_the_field() {
        let many = json("").replace(r#""count":3"#, r#""count":1000"#);
        assert_eq!(HostConfig::from_json(many.as_bytes()).expect_err("too many").field, "count");
        let ports = json("").replace("7000", "65534");
        assert_eq!(HostConfig::from_json(ports.as_bytes()).expect_err("no ports").field, "raft_listen");
        assert_eq!(HostConfig::from_json(json(r#","x":1"#).as_bytes()).expect_err("unknown").field, "config");
    }
}
