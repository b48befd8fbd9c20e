//! The Raft loop. It passes a bounded number of queued events to the node's driver and then carries out the resulting effects.
//!
//! Invariants:
//! * Effects are carried out in the order in which the driver produced them. The loop waits for an effect only if its result must
//!   be durable or loaded before the next effect.
//! * Commands forwarded to a peer keep their order. If the peer's stream is full, only the later commands for that peer are
//!   delayed.

use std::collections::{BTreeMap, VecDeque};

use codec::log::{HardState, Identity, LogBase};
use codec::peer::{Lane, PeerBody, SnapshotAnswer};
use node::{Effect, Event, NodeDriver};

use crate::{ApplyRequest, DiskRequest, Fetch, LogBatch, LogRequest};

/// Maximum number of events that are processed before their effects are carried out.
const DRAIN_MAX: usize = 1_024;

/// An input to the Raft loop.
#[expect(clippy::large_enum_variant, reason = "almost all inputs are events, and inputs are not stored")]
#[derive(Debug)]
pub enum Input {
    Event(Event),
    /// This machine's CPU, memory and network load, in basis points.
    Load([u32; 3]),
    /// The node must stop for the given reason.
    Halt(String),
}

/// Indicates whether the Raft loop should continue after an effect.
#[derive(Debug)]
pub enum Next {
    Go,
    /// The node has handed over all its work and is ready to shut down.
    Ready,
    Halt(String),
}

/// The reason why a message could not be queued for a peer.
#[derive(Debug)]
pub enum Unsent {
    /// The queue is full. The message is returned to the caller.
    Full(Box<PeerBody>),
    /// The peer is not connected.
    Gone,
}

/// Carries out effects on behalf of the Raft loop. A method may block only if its documentation says so.
pub trait RaftHost {
    fn log(&mut self, request: LogRequest);
    fn apply(&mut self, request: ApplyRequest);
    fn disk(&mut self, request: DiskRequest);
    fn fetch(&mut self, fetch: Fetch);

    /// Queues a message for a peer.
    ///
    /// # Errors
    /// Fails if the queue is full or the peer is not connected.
    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) -> Result<(), Unsent>;

    /// Records that a message was dropped. Its sender will resend it or time out.
    fn dropped(&mut self);

    /// Blocks until the log writer has completed [`LogRequest::SaveIdentity`].
    ///
    /// # Errors
    /// Returns the reason why the request will never complete.
    fn identity_saved(&mut self) -> Result<(), String>;

    /// Blocks until the apply loop has completed [`ApplyRequest::Bootstrap`]. Returns the log's base if the cluster starts from a
    /// backup.
    ///
    /// # Errors
    /// Returns the reason why the request will never complete.
    fn bootstrapped(&mut self) -> Result<Option<(LogBase, HardState)>, String>;

    /// Called when this node has become part of a cluster.
    fn entered(&mut self, cluster_id: u64);

    /// Marks the state as untrusted, and blocks until the marker is durable.
    ///
    /// # Errors
    /// Returns the reason why the marker could not be written.
    fn fence(&mut self, reason: &str) -> Result<(), String>;

    /// Records that the node must never vote again under this identity, and blocks until the record is durable. Returns the
    /// message for the operator.
    fn retire(&mut self, identity: &Identity, reason: String) -> String;

    /// Called when this node has been removed from the cluster.
    fn removed(&mut self);

    /// Delivers an effect that concerns waiting callers, peer connections or the snapshot sender.
    fn notify(&mut self, effect: Effect);
}

/// Runs the node's driver, which it owns. See the module documentation for the invariants.
pub struct RaftLoop {
    driver: NodeDriver,
    /// Commands to forward to each peer that did not fit into its send queue, in order. `Config::proposals_max` limits their
    /// number.
    deferred: BTreeMap<u64, VecDeque<PeerBody>>,
}

impl RaftLoop {
    pub fn new(driver: NodeDriver) -> Self {
        Self { driver, deferred: BTreeMap::new() }
    }

    pub fn driver(&self) -> &NodeDriver {
        &self.driver
    }

    /// Advances the driver's clock and then processes up to `DRAIN_MAX` queued inputs.
    ///
    /// # Errors
    /// Returns the reason why the node must stop.
    pub fn step(&mut self, now_us: u64, wall_us: u64, mut waiting: impl FnMut() -> Option<Input>) -> Result<(), String> {
        if now_us >= self.driver.next_wake_us() {
            self.driver.step(Event::Tick { now_us, wall_us });
        } else {
            self.driver.observe_time(now_us, wall_us);
        }
        for _ in 0..DRAIN_MAX {
            match waiting() {
                None => break,
                Some(Input::Load(load_bp)) => self.driver.set_load(load_bp),
                Some(Input::Halt(reason)) => return Err(reason),
                Some(Input::Event(event)) => {
                    // Stop collecting events after a received snapshot. The log writer then reports the snapshot as synced before
                    // it writes any later entries.
                    let alone = matches!(event, Event::SnapshotReceived { .. });
                    self.event(event);
                    if alone {
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    fn event(&mut self, event: Event) {
        if let Event::PeerDown { raft_id } = &event {
            // When the peer reconnects, the driver resends every command that has no outcome yet.
            self.deferred.remove(raft_id);
        }
        failpoint::point!("runtime::raft_thread::step");
        let persisted = matches!(event, Event::Persisted { .. });
        if matches!(event, Event::TransferLeader { .. }) {
            failpoint::point!("runtime::raft_thread::transfer");
        }
        self.driver.step(event);
        if persisted {
            failpoint::point!("runtime::raft_thread::persisted");
        }
    }

    /// Returns the driver's pending effects. Pass each of them to [`RaftLoop::execute`], in order.
    pub fn ready(&mut self, host: &mut impl RaftHost) -> Vec<Effect> {
        failpoint::point!("runtime::raft_thread::ready");
        self.send_deferred(host);
        self.driver.ready()
    }

    /// Carries out one effect.
    pub fn execute(&mut self, effect: Effect, host: &mut impl RaftHost) -> Next {
        match effect {
            Effect::Persist { number, entries, hard_state } => {
                host.log(LogRequest::Persist(LogBatch::new(number, entries, hard_state)));
            }
            Effect::Truncate { base_index } => host.log(LogRequest::Truncate { base_index }),
            Effect::FetchEntries { fetch, low, high, bytes_max } => host.fetch(Fetch { fetch, low, high, bytes_max }),
            Effect::Send { to, lane, body } => self.send(to, lane, body, host),
            Effect::Apply(input) => host.apply(ApplyRequest::Input(input)),
            Effect::Bootstrap(identity) => return Next::unless_failed(Self::bootstrap(identity, host)),
            Effect::SaveIdentity(identity) => return Next::unless_failed(Self::enter(identity, host)),
            Effect::MakeSnapshot => host.disk(DiskRequest::Checkpoint),
            Effect::Flush => host.disk(DiskRequest::Flush),
            Effect::DropSnapshot { state_dir } => host.disk(DiskRequest::Remove { state_dir }),
            Effect::InstallSnapshot { base, .. } if base.state_dir.is_empty() => {
                return Next::Halt(
                    "Raft asked to install a snapshot that this node never received. This is a bug; restart the node and \
                     report it."
                        .to_owned(),
                );
            }
            Effect::InstallSnapshot { number, base, hard_state } => install(number, base, hard_state, host),
            Effect::AnswerSnapshot { to, transfer, index, installed, reason } => {
                let answer = SnapshotAnswer { transfer, index, installed, reason };
                self.send(to, Lane::Control, PeerBody::SnapshotAnswer(answer), host);
            }
            Effect::Fence { reason } => return Next::unless_failed(host.fence(&reason)),
            Effect::Retire { reason } => return Next::Halt(host.retire(self.driver.identity(), reason)),
            Effect::Removed { reason } => {
                host.removed();
                return Next::Halt(reason);
            }
            Effect::Halt { reason } => return Next::Halt(reason),
            Effect::StopReady => return Next::Ready,
            effect @ (Effect::CompleteProposal { .. }
            | Effect::CompleteRead { .. }
            | Effect::CompleteBeats(_)
            | Effect::CompleteTask { .. }
            | Effect::LeaderChanged { .. }
            | Effect::ServiceChanged(_)
            | Effect::AgentLoads(_)
            | Effect::AgentsLost { .. }
            | Effect::SendSnapshot { .. }
            | Effect::DialPeers(_)
            | Effect::ProbePeers(_)
            | Effect::RefusePeer { .. }) => host.notify(effect),
        }
        Next::Go
    }

    /// Saves the identity and loads the initial state. Both must finish before the next effect, because that effect may be a
    /// vote.
    fn bootstrap(identity: Identity, host: &mut impl RaftHost) -> Result<(), String> {
        let cluster_id = identity.cluster_id;
        let bootstrap = identity.bootstrap.clone().ok_or(
            "cannot start a new cluster, because its initial configuration is missing. This is a bug; please report it.",
        )?;
        failpoint::point!("runtime::raft_thread::bootstrap_before");
        host.log(LogRequest::SaveIdentity(Box::new(identity)));
        host.identity_saved()?;
        failpoint::point!("runtime::raft_thread::bootstrap_saved");
        host.apply(ApplyRequest::Bootstrap(Box::new(bootstrap)));
        if let Some((base, hard_state)) = host.bootstrapped()? {
            // Later log entries cannot overtake this installation, because both the log writer and the apply loop process their
            // requests in order.
            install(0, base, hard_state, host);
        }
        failpoint::point!("runtime::raft_thread::bootstrap_after");
        host.entered(cluster_id);
        Ok(())
    }

    /// Saves the identity of an observer that has just joined its cluster, and waits until it is durable.
    fn enter(identity: Identity, host: &mut impl RaftHost) -> Result<(), String> {
        let cluster_id = identity.cluster_id;
        host.log(LogRequest::SaveIdentity(Box::new(identity)));
        host.identity_saved()?;
        host.entered(cluster_id);
        Ok(())
    }

    fn send(&mut self, to: u64, lane: Lane, body: PeerBody, host: &mut impl RaftHost) {
        if lane == Lane::Forward {
            if let Some(waiting) = self.deferred.get_mut(&to) {
                return waiting.push_back(body);
            }
            failpoint::point!("runtime::raft_thread::forward");
        }
        match host.send(to, lane, body) {
            Ok(()) => {}
            Err(Unsent::Full(body)) if lane == Lane::Forward => self.deferred.entry(to).or_default().push_back(*body),
            Err(_) => host.dropped(),
        }
    }

    fn send_deferred(&mut self, host: &mut impl RaftHost) {
        self.deferred.retain(|to, bodies| {
            while let Some(body) = bodies.pop_front() {
                match host.send(*to, Lane::Forward, body) {
                    Ok(()) => {}
                    Err(Unsent::Full(body)) => {
                        bodies.push_front(*body);
                        return true;
                    }
                    Err(Unsent::Gone) => return false,
                }
            }
            false
        });
    }
}

/// Queues a snapshot installation. The apply loop switches to the new state directory only after the log refers to it.
fn install(number: u64, base: LogBase, hard_state: HardState, host: &mut impl RaftHost) {
    let (state_dir, index) = (base.state_dir.clone(), base.index);
    host.log(LogRequest::Install { number, base, hard_state });
    host.apply(ApplyRequest::Install { state_dir, index });
}

impl Next {
    fn unless_failed(done: Result<(), String>) -> Self {
        done.map_or_else(Self::Halt, |()| Self::Go)
    }
}

#[cfg(test)]
mod tests {
    use codec::command::Command;
    use codec::peer::Forward;
    use node::{Config, ObserverDriver, ObserverStart};

    use super::*;

    /// A test host that accepts `room` messages and ignores all other effects.
    #[derive(Default)]
    struct Streams {
        room: usize,
        taken: Vec<(u64, Lane, u64)>,
        dropped: usize,
    }

    impl RaftHost for Streams {
        fn send(&mut self, to: u64, lane: Lane, body: PeerBody) -> Result<(), Unsent> {
            if self.room == 0 {
                return Err(Unsent::Full(Box::new(body)));
            }
            self.room -= 1;
            self.taken.push((to, lane, sequence(&body)));
            Ok(())
        }

        fn dropped(&mut self) {
            self.dropped += 1;
        }

        fn log(&mut self, _: LogRequest) {}
        fn apply(&mut self, _: ApplyRequest) {}
        fn disk(&mut self, _: DiskRequest) {}
        fn fetch(&mut self, _: Fetch) {}
        fn entered(&mut self, _: u64) {}
        fn removed(&mut self) {}
        fn notify(&mut self, _: Effect) {}

        fn identity_saved(&mut self) -> Result<(), String> {
            Ok(())
        }

        fn bootstrapped(&mut self) -> Result<Option<(LogBase, HardState)>, String> {
            Ok(None)
        }

        fn fence(&mut self, _: &str) -> Result<(), String> {
            Ok(())
        }

        fn retire(&mut self, _: &Identity, reason: String) -> String {
            reason
        }
    }

    fn sequence(body: &PeerBody) -> u64 {
        match body {
            PeerBody::Forward(forward) => forward.commands[0].sequence,
            _ => 0,
        }
    }

    fn forward(to: u64, sequence: u64) -> Effect {
        let commands = vec![Command { sequence, ..Command::default() }];
        Effect::Send { to, lane: Lane::Forward, body: PeerBody::Forward(Forward { commands }) }
    }

    fn raft_loop() -> RaftLoop {
        let (identity, configuration) = (Identity::default(), codec::log::ConfState::default());
        let start = ObserverStart { identity, configuration, loaded: None, now_us: 1, wall_us: 1 };
        RaftLoop::new(NodeDriver::Observer(ObserverDriver::new(Config::new("a".to_owned(), 1), start)))
    }

    /// While the peer's queue is full, commands are deferred and Raft messages are dropped. The commands are later sent in order.
    #[test]
    fn commands_wait_for_room_and_keep_their_order() {
        let (mut raft, mut streams) = (raft_loop(), Streams::default());
        raft.execute(forward(2, 1), &mut streams);
        raft.execute(forward(2, 2), &mut streams);
        raft.execute(Effect::Send { to: 2, lane: Lane::Append, body: PeerBody::Raft(Vec::new().into()) }, &mut streams);
        assert_eq!((streams.taken.len(), streams.dropped), (0, 1));
        streams.room = 1;
        raft.send_deferred(&mut streams);
        raft.execute(forward(2, 3), &mut streams);
        assert_eq!(streams.taken, [(2, Lane::Forward, 1)], "command 3 must not overtake command 2");
        streams.room = 9;
        raft.send_deferred(&mut streams);
        raft.execute(forward(2, 4), &mut streams);
        assert_eq!(streams.taken.iter().map(|taken| taken.2).collect::<Vec<_>>(), [1, 2, 3, 4]);
    }

    /// When peer 2 disconnects, its deferred commands are dropped, because the driver resends them. The commands for peer 3 stay.
    #[test]
    fn deferred_commands_are_dropped_when_their_peer_disconnects() {
        let (mut raft, mut streams) = (raft_loop(), Streams::default());
        raft.execute(forward(2, 1), &mut streams);
        raft.execute(forward(3, 2), &mut streams);
        let mut events = vec![Input::Event(Event::PeerDown { raft_id: 2 })];
        raft.step(2, 2, || events.pop()).expect("no input requested a halt");
        streams.room = 9;
        raft.send_deferred(&mut streams);
        assert_eq!(streams.taken, [(3, Lane::Forward, 2)]);
    }
}
