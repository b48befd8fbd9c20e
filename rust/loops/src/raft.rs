//! Drives the node: step what waits, to a bound, then carry out the driver's effects in order.
//!
//! What always holds:
//! * effects are carried out in the order in which the driver gave them; only what must be durable or loaded before the next
//!   one is waited for;
//! * commands for a peer keep their order: one whose stream has no room holds back those behind it, and nothing else.

use std::collections::{BTreeMap, VecDeque};

use codec::log::{HardState, Identity, LogBase};
use codec::peer::{Lane, PeerBody, SnapshotAnswer};
use node::{Effect, Event, NodeDriver};

use crate::{ApplyRequest, DiskRequest, Fetch, LogBatch, LogRequest};

/// Events taken before effects are carried out.
const DRAIN_MAX: usize = 1_024;

/// What comes in.
#[expect(clippy::large_enum_variant, reason = "nearly all are events, and none is kept")]
#[derive(Debug)]
pub enum Input {
    Event(Event),
    /// This machine's load in basis points: cpu, memory, network.
    Load([u32; 3]),
    /// The node cannot go on.
    Halt(String),
}

/// Whether the loop goes on.
#[derive(Debug)]
pub enum Next {
    Go,
    /// Everything was handed over.
    Ready,
    Halt(String),
}

/// Why a message was not taken.
#[derive(Debug)]
pub enum Unsent {
    /// There is no room now.
    Full(Box<PeerBody>),
    /// The peer is not there.
    Gone,
}

/// Where effects go. Only the calls that say so may wait.
pub trait RaftHost {
    fn log(&mut self, request: LogRequest);
    fn apply(&mut self, request: ApplyRequest);
    fn disk(&mut self, request: DiskRequest);
    fn fetch(&mut self, fetch: Fetch);

    /// # Errors
    /// The message was not taken.
    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) -> Result<(), Unsent>;

    /// A message was dropped that is sent again or times out.
    fn dropped(&mut self);

    /// Waits until the log writer has answered [`LogRequest::SaveIdentity`].
    ///
    /// # Errors
    /// Why it will not.
    fn identity_saved(&mut self) -> Result<(), String>;

    /// Waits until the apply loop has answered [`ApplyRequest::Bootstrap`]; the log's base if the cluster begins with a
    /// backup.
    ///
    /// # Errors
    /// Why it will not.
    fn bootstrapped(&mut self) -> Result<Option<(LogBase, HardState)>, String>;

    /// This node belongs to a cluster from now on.
    fn entered(&mut self, cluster_id: u64);

    /// Marks the state as not to be trusted; waits until that is durable.
    ///
    /// # Errors
    /// Why it could not.
    fn fence(&mut self, reason: &str) -> Result<(), String>;

    /// Notes that this identity must never vote again; waits until that is durable. Returns what to say of it.
    fn retire(&mut self, identity: &Identity, reason: String) -> String;

    /// The cluster has removed this node.
    fn removed(&mut self);

    /// An effect that is for callers, peers' addresses or the sender of snapshots.
    fn notify(&mut self, effect: Effect);
}

/// See the head of this file. It owns the driver.
pub struct RaftLoop {
    driver: NodeDriver,
    /// Commands for peers whose forward lane was full, in order; `Config::proposals_max` bounds them.
    deferred: BTreeMap<u64, VecDeque<PeerBody>>,
}

impl RaftLoop {
    pub fn new(driver: NodeDriver) -> Self {
        Self { driver, deferred: BTreeMap::new() }
    }

    pub fn driver(&self) -> &NodeDriver {
        &self.driver
    }

    /// Steps the time, and then what waits, to a bound.
    ///
    /// # Errors
    /// The node cannot go on.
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
                    // A snapshot has a round of its own: the log writer reports it synced before it writes what follows.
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
            // The driver sends again what has no outcome once the peer is back.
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

    /// What the driver wants done now: each effect is to be given to [`RaftLoop::execute`], in order.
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
                return Next::Halt("a snapshot is to be installed that was never received".to_owned());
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
            | Effect::AgentLoads(_)
            | Effect::AgentsLost { .. }
            | Effect::SendSnapshot { .. }
            | Effect::DialPeers(_)
            | Effect::RefusePeer { .. }) => host.notify(effect),
        }
        Next::Go
    }

    /// Synced, written and loaded before the next effect: a vote may follow.
    fn bootstrap(identity: Identity, host: &mut impl RaftHost) -> Result<(), String> {
        let cluster_id = identity.cluster_id;
        let bootstrap = identity.bootstrap.clone().ok_or("a cluster without a first configuration")?;
        failpoint::point!("runtime::raft_thread::bootstrap_before");
        host.log(LogRequest::SaveIdentity(Box::new(identity)));
        host.identity_saved()?;
        failpoint::point!("runtime::raft_thread::bootstrap_saved");
        host.apply(ApplyRequest::Bootstrap(Box::new(bootstrap)));
        if let Some((base, hard_state)) = host.bootstrapped()? {
            // Entries follow behind it in both queues.
            install(0, base, hard_state, host);
        }
        failpoint::point!("runtime::raft_thread::bootstrap_after");
        host.entered(cluster_id);
        Ok(())
    }

    /// An observer has met its cluster.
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

/// The apply loop begins once the log names the directory.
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

    /// Takes messages while `room` lasts; nothing else is asked of it.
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

    /// 2 has no room: commands 1 and 2 wait, a Raft message is dropped → room → 1, 2, and then 3.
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
        assert_eq!(streams.taken, [(2, Lane::Forward, 1)], "3 does not overtake 2");
        streams.room = 9;
        raft.send_deferred(&mut streams);
        raft.execute(forward(2, 4), &mut streams);
        assert_eq!(streams.taken.iter().map(|taken| taken.2).collect::<Vec<_>>(), [1, 2, 3, 4]);
    }

    /// 2 is gone: its commands are forgotten, the driver sends them again; those for 3 go on waiting.
    #[test]
    fn a_peer_that_is_gone_leaves_nothing_behind() {
        let (mut raft, mut streams) = (raft_loop(), Streams::default());
        raft.execute(forward(2, 1), &mut streams);
        raft.execute(forward(3, 2), &mut streams);
        let mut events = vec![Input::Event(Event::PeerDown { raft_id: 2 })];
        raft.step(2, 2, || events.pop()).expect("no halt was asked for");
        streams.room = 9;
        raft.send_deferred(&mut streams);
        assert_eq!(streams.taken, [(3, Lane::Forward, 2)]);
    }
}
