//! The phases of a run. Faults are injected first, then all faults are healed, and then the cluster must converge.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::{Body, Cancel, Retry};
use codec::row::Status;
use node::Event;

use crate::client;
use crate::host::Waiter;
use crate::invariant::{Violation, convergence};
use crate::queue::Time;
use crate::world::{SimEvent, World};

/// Interval between checks of whether the current phase can end.
const LOOK_US: Time = 50_000;
/// Time within which the healed cluster must have one leader. This is ten times the maximum election timeout.
pub const LEADER_US: Time = 10_000_000;
/// Time within which all operations and tasks must finish once there is a leader.
const WORK_US: Time = 120_000_000;
/// Time within which all replicas must have the same state once the work has finished.
const EQUAL_US: Time = 20_000_000;
/// The simulated operator intervenes in tasks that are still unfinished this long after the last client operation.
const OPERATOR_US: Time = 1_500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Faults,
    /// All faults are healed, and the run waits for a leader.
    Leader {
        since: Time,
    },
    /// The run waits for the clients to finish, and then for the tasks.
    Work {
        since: Time,
        idle_since: Option<Time>,
    },
    /// No new commands are proposed, and the run waits for the replicas to reach the same state.
    Equal {
        since: Time,
    },
    Over,
}

impl World {
    pub(crate) fn next_phase(&mut self) -> Result<(), Violation> {
        let now = self.now;
        self.queue.push(now + LOOK_US, SimEvent::Phase);
        match self.phase {
            Phase::Faults => {
                if now >= self.budget.fault_us + 700_000 {
                    self.heal()?;
                    self.phase = Phase::Leader { since: now };
                }
            }
            Phase::Leader { since } => {
                if convergence::one_leader(&self.hosts) {
                    self.phase = Phase::Work { since: now, idle_since: None };
                } else if now > since + LEADER_US {
                    return Err(self.violation("one leader after heal", convergence::describe(&self.hosts)));
                }
            }
            Phase::Work { since, idle_since } => {
                if self.budget.is_unattended {
                    let machine = self.invariants.replay.machine();
                    self.invariants.liveness.look(machine, &self.agents, now).map_err(|v| v.at(now))?;
                }
                let busy = self.clients.iter().any(|c| !c.done || c.busy());
                if busy {
                    self.phase = Phase::Work { since, idle_since: None };
                } else if !self.members_settled() {
                    // A membership change is still in progress. If a node was lost, request its replacement again.
                    let mut idle = idle_since.unwrap_or(now);
                    if self.lost.is_some() && now > idle + OPERATOR_US {
                        self.replace_lost();
                        idle = now;
                    }
                    self.phase = Phase::Work { since, idle_since: Some(idle) };
                } else if self.invariants.tasks.live() == 0
                    && self.invariants.liveness.is_settled()
                    && now > idle_since.unwrap_or(now)
                {
                    self.dismiss_strangers();
                    self.phase = Phase::Equal { since: now };
                } else {
                    let idle = idle_since.unwrap_or(now);
                    self.phase = Phase::Work { since, idle_since: Some(idle) };
                    if now > idle + OPERATOR_US {
                        self.operate();
                        self.phase = Phase::Work { since, idle_since: Some(now) };
                    }
                }
                if now > since + WORK_US {
                    let text = format!(
                        "{} operations still in progress, unfinished tasks: {}",
                        self.clients.iter().filter(|c| c.busy()).count(),
                        self.invariants.tasks.describe_live()
                    );
                    let text = format!("{text}; {}; {}", self.describe_members(), convergence::describe(&self.hosts));
                    return Err(self.violation("every submitted task ends", text));
                }
            }
            Phase::Equal { since } => {
                if convergence::equal(&self.hosts, &self.invariants.replay) {
                    self.invariants.at_the_end(&self.hosts).map_err(|v| v.at(now))?;
                    self.phase = Phase::Over;
                } else if now > since + EQUAL_US {
                    return Err(self.violation("equal index and hash after heal", convergence::describe(&self.hosts)));
                }
            }
            Phase::Over => {}
        }
        Ok(())
    }

    /// Returns true for a task that no agent may run: one that was parked, or a member of a gang that may never be complete.
    fn cannot_run(&self, id: TaskId, status: Status) -> bool {
        let row = self.invariants.replay.machine().task(id).map(machine::LiveTask::row).unwrap_or_default();
        let awaits_gang = row.attempts == 0 && row.start.and_then(|rules| rules.gang).is_some_and(|gang| gang.size > 1);
        status == Status::Parked || (status == Status::Ready && awaits_gang)
    }

    /// Acts as an operator on the remaining tasks: answers questions, retries parked tasks, and cancels the rest. In an
    /// unattended run, it only cancels the tasks that cannot run.
    fn operate(&mut self) {
        let Some(leader) = self.leader() else { return };
        let bodies: Vec<Body> = self
            .invariants
            .tasks
            .left_behind()
            .filter(|(id, status)| !self.budget.is_unattended || self.cannot_run(*id, *status))
            .take(64)
            .map(|(id, status)| match status {
                Status::InputRequired => client::answer(&self.invariants.replay.rows, id),
                Status::Parked if !self.budget.is_unattended => Body::Retry(Retry { task_id: id.to_vec(), ..Retry::default() }),
                _ => Body::Cancel(Cancel { task_id: id.to_vec(), kill: true, grace_ms: 0 }),
            })
            .collect();
        if bodies.is_empty() {
            return;
        }
        let distinct: BTreeSet<u8> = bodies.iter().map(|b| b.name().len() as u8).collect();
        self.trace.fold(self.now, 12, bodies.len() as u64, distinct.len() as u64);
        let token = self.token();
        let deadline_us = self.hosts[leader].clock.mono_us(self.now) + 2_000_000;
        if let Some(process) = &mut self.hosts[leader].process {
            process.waiters.insert(token, Waiter::Nobody);
        }
        self.notify(leader, Event::Propose { token, bodies, deadline_us });
    }
}
