//! The simulated cluster and the main loop that processes its events in order.

use std::collections::BTreeSet;

use codec::peer::PeerBody;
use loops::Fetch;
use node::Event;

use crate::agent::{Agent, AgentStep};
use crate::client::Client;
use crate::disk::Crash;
use crate::ending::Phase;
use crate::fault::Planned;
use crate::host::{Host, Part, Transfer};
use crate::invariant::{Invariants, Violation};
use crate::network::Network;
use crate::profile::{Budget, Profile};
use crate::queue::{Queue, Time};
use crate::rng::Rng;
use crate::scale::Lags;
use crate::trace::Trace;

/// A scheduled simulator event. In its variants, `at` is an index into `hosts`, and `number` identifies the process on that host,
/// so that events from before a restart can be ignored.
pub enum SimEvent {
    /// The Raft thread processes its inbox.
    Turn {
        at: usize,
        number: u64,
    },
    LogDone {
        at: usize,
        number: u64,
    },
    ApplyDone {
        at: usize,
        number: u64,
    },
    DiskDone {
        at: usize,
        number: u64,
    },
    Fetched {
        at: usize,
        number: u64,
        fetch: Fetch,
    },
    Deliver(Box<Delivery>),
    Dial {
        a: usize,
        b: usize,
    },
    Break {
        a: usize,
        b: usize,
        connection: u64,
    },
    SnapshotArrives {
        from: usize,
        number: u64,
        transfer: Box<Transfer>,
        connection: u64,
    },
    TransferTimeout {
        from: usize,
        number: u64,
        transfer: u64,
    },
    Policy {
        at: usize,
        number: u64,
    },
    Client {
        client: usize,
        serial: u64,
    },
    Agent {
        agent: usize,
        serial: u64,
        step: AgentStep,
    },
    Fault {
        planned: usize,
    },
    Recover {
        planned: usize,
    },
    Flap {
        planned: usize,
        blocked: bool,
    },
    /// The operator requests the replacement of a lost node.
    Member,
    Restart {
        at: usize,
        number: u64,
    },
    /// Submits the next of the tasks that arrive at a constant rate.
    Steady,
    /// Checks whether the current phase of the run can end.
    Phase,
}

pub struct Delivery {
    pub from: usize,
    pub to: usize,
    pub connection: u64,
    pub body: PeerBody,
}

/// The options of one run.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub profile: Profile,
    pub voters: usize,
    /// Number of observers, which are nodes that receive the committed log but do not vote.
    pub observers: usize,
    /// The numbers of the planned faults to inject, or `None` to inject all of them.
    pub faults: Option<Vec<u32>>,
    /// Maximum number of client operations, or `None` to use the profile's default.
    pub operations: Option<u32>,
    /// Whether to print the trace.
    pub print: bool,
}

/// The result and statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub violation: Option<Violation>,
    pub trace: u64,
    pub events: u64,
    pub operations: u32,
    pub acknowledged: u32,
    pub unknown: u32,
    pub reads: u32,
    pub faults: u32,
    pub tasks: u32,
    /// Number of steps that were recorded. `wakes` is the number of suspended tasks that resumed.
    pub steps: u32,
    pub wakes: u32,
    /// Number of tasks that completed with the result of an equal task.
    pub hits: u32,
    /// Number of answers that clients gave to a question identified by its id. The next field, `last_attempts`, counts the tasks
    /// that were cancelled while suspended.
    pub answers: u32,
    pub last_attempts: u32,
    pub elections: u64,
    pub entries: u64,
    pub snapshots: u32,
    pub restarts: u32,
    pub simulated_ms: u64,
    /// The p99 time from an entry's commit until a member applies it, for the slowest member. Set only in the profile `scale`.
    pub lag_p99_us: Option<u64>,
    /// Numbers of the planned faults that were injected.
    pub planned: Vec<u32>,
}

pub struct World {
    pub options: Options,
    pub budget: Budget,
    pub now: Time,
    pub queue: Queue<SimEvent>,
    pub hosts: Vec<Host>,
    pub network: Network,
    pub clients: Vec<Client>,
    pub agents: Vec<Agent>,
    pub plan: Vec<Planned>,
    pub invariants: Invariants,
    pub trace: Trace,
    pub report: Report,
    pub phase: Phase,
    pub next_token: u64,
    pub next_transfer: u64,
    /// The random generator for the behaviour of disks, threads and processes.
    pub rng: Rng,
    pub fault_rng: Rng,
    /// The host that was permanently lost and the spare host that will replace it.
    pub lost: Option<(usize, usize)>,
    /// Node ids of all members whose removal has been requested.
    pub asked_away: BTreeSet<String>,
    /// Present only in the profile `scale`.
    pub lags: Option<Lags>,
}

/// Maximum number of events in a run. A run that exceeds it is reported as a liveness violation.
const EVENTS_MAX: u64 = 20_000_000;

impl World {
    /// Processes events until the run ends or an invariant is violated.
    pub fn run(&mut self) -> Result<(), Violation> {
        while let Some((at, what)) = self.queue.pop() {
            self.now = at;
            self.trace.events += 1;
            self.dispatch(what)?;
            if self.phase == Phase::Over {
                return Ok(());
            }
            if self.trace.events > EVENTS_MAX {
                return Err(self.violation("liveness", format!("the run did not finish within {EVENTS_MAX} events")));
            }
        }
        Err(self.violation("liveness", "the event queue became empty before the run finished".to_owned()))
    }

    pub fn violation(&self, invariant: &'static str, text: String) -> Violation {
        Violation { invariant, text, at_us: self.now }
    }

    fn dispatch(&mut self, what: SimEvent) -> Result<(), Violation> {
        match what {
            SimEvent::Turn { at, number } => self.turn(at, number),
            SimEvent::LogDone { at, number } => self.log_done(at, number),
            SimEvent::ApplyDone { at, number } => self.apply_done(at, number),
            SimEvent::DiskDone { at, number } => self.disk_done(at, number),
            SimEvent::Fetched { at, number, fetch } => self.fetched(at, number, fetch),
            SimEvent::Deliver(delivery) => {
                self.deliver(*delivery);
                Ok(())
            }
            SimEvent::Dial { a, b } => {
                self.dial(a, b);
                Ok(())
            }
            SimEvent::Break { a, b, connection } => {
                if self.network.connection(a, b) == connection && !(self.network.open(a, b) && self.network.open(b, a)) {
                    self.disconnect(a, b);
                }
                Ok(())
            }
            SimEvent::SnapshotArrives { from, number, transfer, connection } => {
                self.snapshot_arrives(from, number, *transfer, connection)
            }
            SimEvent::TransferTimeout { from, number, transfer } => {
                self.transfer_ended(from, number, transfer, false);
                Ok(())
            }
            SimEvent::Policy { at, number } => {
                self.policy(at, number);
                Ok(())
            }
            SimEvent::Member => {
                self.replace_lost();
                Ok(())
            }
            SimEvent::Client { client, serial } => self.client_wakes(client, serial),
            SimEvent::Agent { agent, serial, step } => self.agent_wakes(agent, serial, step),
            SimEvent::Fault { planned } => self.inject(planned),
            SimEvent::Recover { planned } => self.recover(planned),
            SimEvent::Flap { planned, blocked } => {
                self.flap(planned, blocked);
                Ok(())
            }
            SimEvent::Restart { at, number } => {
                if self.hosts[at].number == number && !self.hosts[at].up() && self.hosts[at].part == Part::Member {
                    self.start(at)?;
                }
                Ok(())
            }
            SimEvent::Steady => self.submit_steadily(),
            SimEvent::Phase => self.next_phase(),
        }
    }

    /// Returns the index in `hosts` of the host with this Raft id. Ids are assigned in order, starting at 1.
    pub fn host_of(&self, raft_id: u64) -> Option<usize> {
        let at = raft_id.checked_sub(1)? as usize;
        (at < self.hosts.len()).then_some(at)
    }

    /// Puts an event into a node's inbox and schedules its Raft thread to process it.
    pub fn notify(&mut self, at: usize, event: Event) {
        let soon = self.now + 5 + self.rng.below(200);
        if let Some(process) = &mut self.hosts[at].process {
            process.inbox.push_back(event);
            self.wake(at, soon);
        }
    }

    pub fn wake(&mut self, at: usize, when: Time) {
        let host = &mut self.hosts[at];
        let number = host.number;
        if let Some(process) = &mut host.process {
            let when = when.max(process.paused_until);
            if process.turn_at.is_none_or(|turn| when < turn) {
                process.turn_at = Some(when);
                self.queue.push(when, SimEvent::Turn { at, number });
            }
        }
    }

    /// Returns the index in `hosts` of the node that considers itself leader. If several do, returns the one with the highest
    /// term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |host: &Host| {
            let process = host.process.as_ref()?;
            process.raft.driver().is_leader().then(|| process.consensus().map_or(0, consensus::Consensus::term))
        };
        (0..self.hosts.len()).filter_map(|at| leads(&self.hosts[at]).map(|term| (term, at))).max().map(|(_, at)| at)
    }

    /// Picks a member of the cluster, using the random number `drawn`.
    pub fn some_node(&self, drawn: u64) -> usize {
        let members = self.hosts.iter().filter(|h| h.part == Part::Member).count().max(1);
        let nth = drawn as usize % members;
        self.hosts.iter().enumerate().filter(|(_, h)| h.part == Part::Member).nth(nth).map_or(0, |(at, _)| at)
    }

    pub fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Returns the event if the node's process can handle it now. If the process is paused, reschedules the event and returns
    /// `None`.
    pub fn paused(&mut self, at: usize, number: u64, what: SimEvent) -> Option<SimEvent> {
        let until = self.hosts[at].process(number).map_or(0, |p| p.paused_until);
        if until > self.now {
            self.queue.push(until, what);
            return None;
        }
        Some(what)
    }

    /// Stops a node's process and schedules its restart after `down_us`.
    pub fn crash(&mut self, at: usize, how: Crash, down_us: Time) {
        if self.hosts[at].part != Part::Member {
            return;
        }
        self.stop(at, how);
        let number = self.hosts[at].number;
        let when = self.now + down_us;
        self.hosts[at].restart_at = Some(when);
        self.queue.push(when, SimEvent::Restart { at, number });
    }
}
