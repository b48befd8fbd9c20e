//! Breaks deadlocks that arise because suspended tasks keep their resource claims, concurrency keys and locks. These kept
//! resources are called holds.
//!
//! While any task has a hold, every change to a task schedules a search of the [`WaitGraph`]. The search runs after a short
//! delay, so that one search covers many commands.
//!
//! Where possible, a cycle is broken without releasing a hold. Either the attempts that are waiting for a lock give up their
//! agent slots, or the tasks that cannot start are overtaken in the queue. Otherwise one hold is released, and its task gets a
//! warning.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{AdmissionBacklogRow, EventKind, LockRow, Status, key};

use crate::Signal;
use crate::admission::lock_yield::Yield;
use crate::admission::protected_claims::{protects_claims, protects_key};
use crate::admission::wait_graph::{Cause, Node, WaitGraph};
use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{CLAIMS_UNDONE_MAX, HOLD_SEARCH_NODES_MAX, HOLD_SEARCH_PAUSE_PER_TASK_US, HOLD_SEARCH_PAUSE_US};
use crate::core::machine::Machine;
use crate::state::kept_lock::{CONTENDED, task_of};
use crate::state::lock::party_of_task;
use crate::tasks::task::status_of;

/// Name of the special row that acts as the timer for the next deadlock search. It is stored as an `AdmissionBacklogRow`, whose
/// names normally contain a `HeldBack` value. The byte 0xfe is not such a value, so the names cannot collide.
pub(super) const SEARCH: &[u8] = &[0, 0xfe, 0];

/// The warning code for a suspended task that was forced to release a lock or other resource in order to break a deadlock.
const HOLD_RELEASED: &str = "hold_released";

/// A place at which a deadlock could be broken: `waiter` is waiting for `holder` in the wait-for graph, for the reason `cause`.
struct Break<'g> {
    waiter: usize,
    holder: usize,
    task: TaskId,
    cause: &'g Cause,
}

/// Returns the edges of the wait-for graph at which a deadlock could be broken, in order of preference. Edges that can be broken
/// without taking a resource from a suspended task come first, and those that take protected claims come last. Among equally
/// good edges, the one that waits for the newest task comes first.
fn possible_breaks<'g>(machine: &Machine, graph: &'g WaitGraph) -> Vec<Break<'g>> {
    let mut breaks = Vec::new();
    for (waiter, edges) in graph.edges.iter().enumerate() {
        for (holder, cause) in edges.iter().filter(|(_, cause)| *cause != Cause::Plain) {
            breaks.extend(graph.task(*holder).map(|task| Break { waiter, holder: *holder, task, cause }));
        }
    }
    let takes_protected_claims = |one: &Break<'_>| match one.cause {
        Cause::KeptClaims => machine.row(one.task).is_some_and(|row| protects_claims(machine, &row)),
        Cause::KeptKey => machine.row(one.task).is_some_and(|row| protects_key(machine, &row)),
        _ => false,
    };
    breaks.sort_by_cached_key(|one| {
        (!matches!(one.cause, Cause::InUse | Cause::Equal), takes_protected_claims(one), std::cmp::Reverse(one.task))
    });
    breaks
}

fn waits_for_key(graph: &WaitGraph, at: usize) -> bool {
    graph.edges[at].iter().any(|(other, _)| matches!(graph.nodes[*other], Node::KeyPlace(_) | Node::KeyAttempt(_)))
}

impl ApplyContext<'_> {
    /// Schedules a deadlock search if the command may have made tasks wait for each other. The more tasks there are, the longer
    /// the search takes, so the longer it is delayed.
    pub(super) fn schedule_deadlock_search(&mut self) {
        let machine = self.machine;
        let has_changed_task = !self.tasks.is_empty() && !self.admission.holds.is_only_looking;
        let has_changed = has_changed_task || self.agents.iter().next().is_some();
        let is_anything_kept = || !machine.holds.keepers.is_empty() || self.state.has_party::<LockRow>(CONTENDED);
        let is_needed = self.admission.holds.has_new_wait || (has_changed && is_anything_kept());
        if is_needed && self.state.entity::<AdmissionBacklogRow>(SEARCH).is_none() {
            let tasks = (machine.holds.keepers.len() + machine.waiting.len() + machine.children.len()).min(HOLD_SEARCH_NODES_MAX);
            let since_cluster_us = self.state.cluster_us + HOLD_SEARCH_PAUSE_US + tasks as u64 * HOLD_SEARCH_PAUSE_PER_TASK_US;
            self.state.upsert(SEARCH.to_vec(), AdmissionBacklogRow { since_cluster_us });
        }
    }

    /// Breaks one cycle in each group of deadlocked tasks. The next search finds any cycles that remain.
    pub(super) fn break_deadlocks(&mut self) -> ApplyResult {
        let graph = WaitGraph::of(self)?;
        let mut changed = BTreeSet::new();
        let mut reached_by_holder = BTreeMap::new();
        let mut visits = 0;
        for one in possible_breaks(self.machine, &graph) {
            if changed.contains(&one.holder) || !self.can_break(&graph, &one) {
                continue;
            }
            let reached = reached_by_holder.entry(one.holder).or_insert_with(|| {
                let reached = graph.reached_from(one.holder);
                visits += reached.len();
                reached
            });
            let is_on_cycle = reached.contains_key(&one.waiter) && !reached.keys().any(|at| changed.contains(at));
            if is_on_cycle && self.break_at(&graph, &one, reached[&one.waiter])? {
                changed.extend(reached.keys().copied());
                self.admission.holds.has_new_wait = true;
            }
            if visits > 4 * HOLD_SEARCH_NODES_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if a deadlock certainly cannot be broken at this edge of the wait graph. This cheap test avoids an expensive
    /// search for a cycle through the edge.
    fn can_break(&self, graph: &WaitGraph, one: &Break<'_>) -> bool {
        let waits_for_lock = || self.state.has_party::<LockRow>(&party_of_task(&one.task.0));
        let waits_for_agent = matches!(graph.nodes[one.waiter], Node::Agent(..));
        *one.cause != Cause::InUse || waits_for_lock() || (!waits_for_agent && waits_for_key(graph, one.holder))
    }

    /// Tries to break a deadlock at one edge of the wait graph, and returns whether it succeeded. `before` is the node that
    /// precedes the edge's waiter in the cycle.
    fn break_at(&mut self, graph: &WaitGraph, one: &Break<'_>, before: usize) -> ApplyResult<bool> {
        let id = one.task;
        let released = match one.cause {
            Cause::Plain => return Ok(false),
            Cause::Equal => {
                return graph.task(one.waiter).map_or(Ok(false), |waiter| self.run_without_waiting(waiter).map(|()| true));
            }
            Cause::InUse if status_of(self.task(id)?).held() => return self.yield_slots_beside(id),
            Cause::InUse => {
                let Some(waiter) = graph.task(one.waiter).or(graph.task(before)) else { return Ok(false) };
                let users =
                    graph.edges[one.waiter].iter().filter(|(at, cause)| *cause == Cause::InUse && waits_for_key(graph, *at));
                let users: Vec<TaskId> = users.filter_map(|(at, _)| graph.task(*at)).collect();
                // The call tries to move the waiting task ahead of all users of the resource at once. Make it only for the newest
                // user, because repeating it for the others would give the same result.
                return if users.iter().max() == Some(&id) { self.let_pass(waiter, &users) } else { Ok(false) };
            }
            Cause::KeptClaims => {
                self.release_claims(id)?;
                let sharing = self.task(id)?.sharing.clone().unwrap_or_default();
                format!("its claims on {}", [sharing.writes, sharing.reads].concat().join(", "))
            }
            Cause::KeptKey => {
                self.release_key(id)?;
                let rule = self.task(id)?.start.as_ref().and_then(|rules| rules.concurrency.clone());
                format!("its place in the concurrency key {:?}", rule.unwrap_or_default().key)
            }
            Cause::KeptLock(name) => {
                if !self.state.release_kept_lock(name, id) {
                    return Ok(true);
                }
                format!("the lock {:?}", key::scoped_name(name).map_or("", |(_, name)| name))
            }
        };
        let message = format!(
            "The task released {released} during a wait, because tasks would otherwise have waited for each other for ever. \
             Another task may have run in between. Give the parent everything that its children need, take locks in one order, \
             and leave slots for the task to resume in, or submit it with hold_while_waiting=False."
        );
        self.warn(id, HOLD_RELEASED, &message)?;
        Ok(true)
    }

    /// Stops the attempts that are waiting for the same locks as this task, in order to free their agent slots. Only attempts
    /// that can safely run again are stopped. Returns whether any were.
    fn yield_slots_beside(&mut self, id: TaskId) -> ApplyResult<bool> {
        let mut any = false;
        for name in self.state.entities_of_party::<LockRow>(&party_of_task(&id.0), &[]) {
            let row = self.state.entity::<LockRow>(&name).unwrap_or_default();
            if row.waiting.iter().any(|wait| wait.yields && task_of(&wait.owner) == Some(id)) {
                any |= self.yield_slots(&name, Yield::ForDeadlock)?;
            }
        }
        Ok(any)
    }

    /// Breaks a deadlock by letting the task `waiter` overtake the queued tasks in `users`. Those tasks hold resources that
    /// `waiter` needs, but cannot start because of a concurrency limit. They give up their resources one at a time until `waiter`
    /// has what it needs, and then request them again. Returns whether `waiter` could proceed.
    fn let_pass(&mut self, waiter: TaskId, users: &[TaskId]) -> ApplyResult<bool> {
        if status_of(self.task(waiter)?) != Status::Ready || !self.has_key_place(waiter)? {
            return Ok(false);
        }
        let mut moved = Vec::new();
        for id in users.iter().rev().take(CLAIMS_UNDONE_MAX) {
            let row = self.task(waiter)?;
            if row.admitted || status_of(row) != Status::Ready {
                break;
            }
            if status_of(self.task(*id)?) == Status::Ready && self.revoke_admission(*id)? {
                self.record_event(*id, EventKind::TaskReady, "again")?;
                moved.push(*id);
                self.enter_queue(waiter)?;
            }
        }
        let row = self.task(waiter)?;
        let has_passed = row.admitted || status_of(row) != Status::Ready;
        self.state.signals.push(Signal::Ready { task: waiter });
        for id in moved {
            self.enter_queue(id)?;
            self.state.signals.push(Signal::Ready { task: id });
        }
        Ok(has_passed)
    }
}
