//! The invariants that the simulator checks, one per file. The invariants that the product code relies on are listed in
//! docs/internals/invariants.md.
//!
//! Cheap checks run throughout a simulation: before a node carries out an action, after each iteration of its Raft loop, when a
//! log write is synced, and when entries are committed and applied. The central piece is [`replay`], a reference state machine
//! that applies each committed entry once. Every replica must have the same state hash as that reference.
//!
//! The task invariants are checked against independent models built from commands, outcomes and events. This also catches a state
//! machine bug that all replicas share.

pub mod acknowledged;
pub mod append_only;
pub mod arrows;
pub mod attempts;
pub mod blobs;
pub mod budgets;
pub mod capacity;
pub mod catching_up;
pub mod claims;
pub mod commit_monotone;
pub mod configuration;
pub mod convergence;
pub mod conversations;
pub mod dedup;
pub mod durable_acks;
pub mod durable_apply;
pub mod durable_commit;
pub mod election_safety;
pub mod equal_hash;
pub mod family;
pub mod indexes;
pub mod journal;
pub mod key_leases;
pub mod keys;
pub mod leader_completeness;
pub mod lease;
pub mod liveness;
pub mod locks;
pub mod log_matching;
pub mod losses;
pub mod once;
pub mod one_change;
pub mod progress;
pub mod reads;
pub mod replay;
pub mod retention;
pub mod reuse;
pub mod rows;
pub mod snapshot_replay;
pub mod starts;
pub mod state_machine_safety;
pub mod status_sum;
pub mod step_costs;
pub mod steps;
pub mod synced_log;
pub mod tasks;
pub mod term_monotone;
pub mod timeout_drawn;
pub mod wakes;
pub mod whole;

use codec::log::{Bootstrap, ConfState, LogEntry};
use codec::row::{Change, MetaRow};
use codec::{Command, Message};
use machine::{Machine, Signal};
use node::{AppliedReport, Effect};

use crate::agent::Agent;
use crate::host::Host;
use crate::queue::Time;

/// An invariant violation and the simulated time at which it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub text: String,
    pub at_us: Time,
}

/// An invariant violation as a checker reports it, without the time.
#[derive(Debug)]
pub struct Broken {
    pub invariant: &'static str,
    pub text: String,
}

pub type Check = Result<(), Broken>;

pub fn broken(invariant: &'static str, text: String) -> Check {
    Err(Broken { invariant, text })
}

impl Broken {
    pub fn at(self, now: Time) -> Violation {
        Violation { invariant: self.invariant, text: self.text, at_us: now }
    }
}

#[derive(Default)]
pub struct Invariants {
    pub election: election_safety::ElectionSafety,
    pub append_only: append_only::AppendOnly,
    pub matching: log_matching::LogMatching,
    pub commit: commit_monotone::CommitMonotone,
    pub term: term_monotone::TermMonotone,
    pub durable: durable_commit::DurableCommit,
    pub change: one_change::OneChange,
    pub configuration: configuration::Configuration,
    pub replay: replay::Replay,
    pub reads: reads::Reads,
    pub tasks: tasks::Tasks,
    pub keys: keys::Keys,
    pub capacity: capacity::Capacity,
    pub dedup: dedup::Dedup,
    pub once: once::Once,
    pub family: family::Family,
    pub lease: lease::Lease,
    pub liveness: liveness::Liveness,
    pub catching_up: catching_up::CatchingUp,
    pub progress: progress::Progress,
    pub locks: locks::Locks,
    pub losses: losses::Losses,
    pub acknowledged: acknowledged::Acknowledged,
    pub synced: synced_log::SyncedLog,
    pub timeout: timeout_drawn::TimeoutDrawn,
    pub starts: starts::Starts,
    pub blobs: blobs::Blobs,
    pub budgets: budgets::Budgets,
    pub claims: claims::Claims,
    pub conversations: conversations::Conversations,
    pub steps: steps::Steps,
    pub step_costs: step_costs::StepCosts,
    pub journal: journal::Journal,
    pub wakes: wakes::Wakes,
    pub reuse: reuse::Reuse,
    /// Number of writes to the state stores of all nodes.
    pub writes: u64,
}

impl Invariants {
    pub fn bootstrapped(&mut self, bootstrap: &Bootstrap) {
        self.replay.begin(&Machine::bootstrap_rows(bootstrap));
        self.configuration.begin(self.replay.machine().configuration());
    }

    /// Returns the state hash of a cluster's initial rows.
    pub fn hash_of(&self, rows: &[Change]) -> [u8; 16] {
        let mut all = rows::Rows::default();
        all.write(rows.to_vec());
        Machine::hash_of_rows(&all).expect("in-memory reads cannot fail")
    }

    pub fn formed(&mut self, rows: &[Change]) {
        self.replay.begin(rows);
        self.configuration.begin(self.replay.machine().configuration());
    }

    pub fn started(&mut self, hosts: &[Host], at: usize) -> Check {
        self.commit.forget(at);
        self.append_only.forget(at);
        self.durable.forget(at);
        self.change.started(hosts, at);
        self.timeout.forget(at);
        self.synced.started(hosts, at)?;
        indexes::in_memory(at, &hosts[at].disk.state)?;
        self.term.started(hosts, at)
    }

    pub fn stopped(&mut self, hosts: &[Host], at: usize) {
        self.append_only.forget(at);
        self.synced.stopped(hosts, at);
    }

    pub fn installed(&mut self, at: usize, _index: u64) {
        self.append_only.forget(at);
    }

    pub fn before_effect(&mut self, hosts: &[Host], at: usize, effect: &Effect) -> Check {
        match effect {
            Effect::Persist { entries, .. } => {
                self.append_only.append(hosts, at, entries)?;
                one_change::OneChange::proposed(hosts, at, entries)?;
                self.change.append(at, entries);
                self.matching.append(hosts, at, entries)
            }
            Effect::Bootstrap(identity) => {
                identity.bootstrap.iter().for_each(|bootstrap| self.bootstrapped(bootstrap));
                Ok(())
            }
            Effect::InstallSnapshot { base, .. } => self.configuration.installs(hosts, at, base.index),
            Effect::SendSnapshot { to, raft_message } => {
                self.catching_up.sending(hosts, at, *to, consensus::snapshot_index(raft_message).unwrap_or_default());
                Ok(())
            }
            Effect::Truncate { base_index } => self.catching_up.truncates(hosts, at, *base_index),
            Effect::Send { body, .. } => durable_acks::sent(hosts, at, body),
            _ => Ok(()),
        }
    }

    pub fn after_turn(&mut self, hosts: &[Host], at: usize) -> Check {
        let Some(process) = &hosts[at].process else { return Ok(()) };
        let Some(consensus) = process.consensus() else { return Ok(()) };
        self.term.turn(at, consensus)?;
        self.commit.turn(at, consensus)?;
        self.timeout.turn(at, consensus)?;
        self.durable.configuration(at, consensus);
        if consensus.role() == consensus::Role::Leader {
            if self.election.leads(at, consensus.term())? {
                leader_completeness::elected(hosts, at, consensus, &self.replay)?;
            }
            self.durable.turn(hosts, at, consensus)?;
            self.change.turn(at, consensus, self.replay.last())?;
            configuration::Configuration::leads(at, consensus)?;
        }
        Ok(())
    }

    pub fn log_written(&mut self, hosts: &[Host], at: usize) -> Check {
        self.term.written(hosts, at)
    }

    /// Checks the committed entries that a node is about to apply. Entries that no node has applied before are also applied to
    /// the reference state machine and passed to each invariant checker.
    pub fn committed(
        &mut self,
        hosts: &[Host],
        entries: &[LogEntry],
        configurations: &[(u64, ConfState)],
        at: usize,
        agents: &[Agent],
        now: Time,
    ) -> Check {
        self.configuration.changed(at, configurations)?;
        for entry in entries {
            durable_apply::entry(hosts, at, entry)?;
            if entry.index <= self.replay.last() {
                state_machine_safety::again(at, entry, &self.replay)?;
                continue;
            }
            let configuration = configurations.iter().find(|(index, _)| *index == entry.index).map(|(_, c)| c.clone());
            if let Some(configuration) = &configuration {
                one_change::step(&self.replay.machine().configuration(), configuration)?;
                configuration::Configuration::keeps_voters(configuration)?;
            }
            let Some(step) = self.replay.apply(at, entry, configuration)? else { continue };
            for command in &step.commands {
                self.once.command(command)?;
                whole::command(command)?;
                self.dedup.command(command)?;
                attempts::command(command, entry.term, &self.tasks)?;
                self.lease.command(command, agents, now)?;
                self.progress.command(command, now)?;
                self.starts.command(command, self.replay.machine().cluster_us(), &self.tasks)?;
                self.claims.command(command)?;
                self.conversations.command(command)?;
                self.losses.command(command, &self.tasks)?;
                self.steps.command(command, &self.tasks)?;
                self.step_costs.command(command);
                self.capacity.command(command);
                self.budgets.command(command);
                self.blobs.command(command);
                self.reuse.command(command, &self.tasks)?;
                for event in &command.events {
                    self.tasks.event(command.revision, event)?;
                    self.keys.event(command.revision, event, &self.acknowledged)?;
                }
                self.family.command(command, &self.tasks)?;
                self.wakes.command(command, &self.tasks)?;
                self.journal.command(command);
                self.locks.command(command)?;
            }
            self.conversations.entry(&self.replay.rows)?;
            self.steps.entry(&self.replay.rows)?;
            self.step_costs.entry(&self.replay.rows)?;
            self.wakes.entry(self.replay.machine())?;
            self.journal.entry(&self.replay)?;
            self.capacity.entry(&self.tasks, self.replay.machine())?;
            if self.liveness.is_checked {
                liveness::no_wait_beside_idle_agent(self.replay.machine())?;
            }
            self.budgets.entry(&self.replay.rows, self.replay.machine())?;
            self.blobs.entry(&self.replay)?;
            self.reuse.entry(&self.replay)?;
            status_sum::entry(&self.tasks, self.replay.machine())?;
            if entry.index.is_multiple_of(indexes::EVERY) {
                indexes::stored(&self.replay.rows)?;
            }
        }
        Ok(())
    }

    pub fn applied(&mut self, at: usize, report: &AppliedReport) -> Check {
        equal_hash::applied(at, report, &self.replay)
    }

    pub fn signals(&mut self, at: usize, signals: &[Signal]) -> Check {
        for signal in signals {
            match signal {
                Signal::Quarantine { revision, reason, command } => {
                    let command = Command::decode(command.as_slice()).unwrap_or_default();
                    return broken("machine's own invariants", format!("command {revision}: {reason}, by {:?}", command.body));
                }
                Signal::HashMismatch { index, .. } => {
                    return broken("equal hash", format!("n{} differs from its leader at {index}", at + 1));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub fn snapshot(&self, meta: &MetaRow) -> Check {
        snapshot_replay::received(meta, &self.replay)
    }

    /// Runs the final checks, once the cluster has converged.
    pub fn at_the_end(&self, hosts: &[Host]) -> Check {
        snapshot_replay::rows_equal(hosts, &self.replay)?;
        hosts.iter().enumerate().try_for_each(|(at, host)| indexes::in_memory(at, &host.disk.state))?;
        retention::at_the_end(&self.replay)?;
        key_leases::at_the_end(&self.replay)?;
        self.acknowledged.at_the_end(&self.tasks, &self.replay)
    }
}
