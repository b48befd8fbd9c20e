//! Collects changes to the queue, the agents and their loads on the leader, and delivers them to the scheduling policy.
//!
//! Invariants:
//! * Only the apply thread adds changes, so they are in log order.
//! * A batch with `reset` set holds the whole state. Later batches hold only the changes.
//! * The number of pending changes is bounded. A policy that stops reading is sent the whole state again instead of a backlog.
//! * A task that is paused or waiting for a shared resource is not in the policy's queue.
//! * The policy has nothing to decide while no task is waiting, while the state machine assigns the waiting tasks by itself, or
//!   if no agent can run the new tasks. Changes are then collected and delivered [`LINGER`] after the first one.
//! * On a node that is not the leader, an applied batch costs one atomic load.

mod columns;
mod flags;
mod live;
mod start;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use codec::row::{AgentStatus, HeldBack, Status, TaskRow};
use codec::{Message, TaskId};
use machine::{EndCause, Signal};
use parking_lot::{Condvar, Mutex};

use columns::{Agents, Classes, Row, TaskGraphs, Tenants};
pub use columns::{Columns, Op};
pub use live::Live;
use start::{Gangs, Limits};

/// Maximum number of operations waiting for the policy. Beyond it, the feed resets and sends the whole state.
pub const PENDING_MAX: usize = 4_000_000;
/// Margin for the number of classes, agents and other objects that the scheduling policy knows. The policy keeps them even after
/// they are gone from the state. To free that memory, it is sent a fresh copy of the state when their count exceeds twice the
/// count in the last copy plus this margin.
pub const NUMBERED_MAX: usize = 1_000_000;
pub const POLICY_BYTES_MAX: usize = 256 << 20;

/// How long changes that need no decision may be delayed. Batching them helps because each batch has a fixed cost on the leader.
const LINGER: Duration = Duration::from_millis(20);
/// Minimum time between two batches while tasks are waiting, so that under load one decision places several tasks.
const PACE: Duration = Duration::from_millis(1);
/// After a batch, the scheduling policy rests for this many times as long as it worked on that batch, but at most for [`LINGER`].
const REST: u32 = 3;
/// Limits the work of looking for agents that can run the new tasks of one applied batch, in comparisons of names. Beyond it, the
/// question is left to the policy.
const COMPARISONS_MAX: usize = 10_000;

/// The changes returned by one call to [`Feed::wait`].
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// If true, the policy must discard its state first. The columns then hold the whole state.
    pub reset: bool,
    /// False in the one batch that follows a loss of leadership. The policy must then stop deciding.
    pub leader: bool,
    pub term: u64,
    pub cluster_us: u64,
    pub wall_us: u64,
    /// The agents' heartbeat interval. A load report that is older than a few intervals is stale.
    pub heartbeat_ms: u64,
    pub columns: Columns,
}

#[derive(Default)]
struct Inside {
    leader: bool,
    term: u64,
    /// If true, the next [`Feed::applied`] sends the whole state.
    rebuild: bool,
    /// Tenants whose ready tasks are not sent to the scheduling policy. See [`Feed::restart`].
    left_out: BTreeSet<String>,
    /// The values of [`Inside::numbered`] and [`Inside::policy_bytes`] after the last reset.
    after_reset: (usize, usize),
    reset: bool,
    /// True if leadership changed and the policy has not been notified yet.
    news: bool,
    stopped: bool,
    /// If true, the current or next wait returns even if nothing has changed.
    woken: bool,
    /// True if the columns hold a change that may allow a task to start.
    urgent: bool,
    /// True if a task that some agent may be able to run became ready, or another input of a scheduling decision changed.
    may_start: bool,
    /// Work done for the current applied batch. See [`COMPARISONS_MAX`].
    comparisons: usize,
    /// Number of attempts that finished since the last batch. It is compared with `handed_over`, the number of tasks that the
    /// state machine assigned by itself, to see whether any freed capacity is left for the scheduling policy.
    freed: u64,
    handed_over: u64,
    /// When the oldest pending change was added to the columns.
    since: Option<Instant>,
    /// When the last batch was taken.
    taken_at: Option<Instant>,
    /// True while the policy is processing the last batch.
    deciding: bool,
    /// Earliest time at which the next batch may be taken.
    next_at: Option<Instant>,
    cluster_us: u64,
    wall_us: u64,
    columns: Columns,
    /// Arrival time of each load report in the columns.
    load_at: Vec<Instant>,
    classes: Classes,
    tenants: Tenants,
    task_graphs: TaskGraphs,
    limits: Limits,
    gangs: Gangs,
    agents: Agents,
}

/// The queue of changes between the apply thread, which adds them, and the policy thread, which waits for them.
#[derive(Default)]
pub struct Feed {
    heartbeat_ms: u64,
    leads: AtomicBool,
    inside: Mutex<Inside>,
    changed: Condvar,
}

impl Feed {
    pub fn new(heartbeat_ms: u64) -> Self {
        Self { heartbeat_ms, ..Self::default() }
    }

    /// Records a change of leadership. The apply thread calls this in log order.
    pub fn role(&self, leader: bool, term: u64, live: &dyn Live) {
        let mut inside = self.inside.lock();
        if inside.leader == leader && inside.term == term {
            return;
        }
        let told = inside.leader;
        (inside.leader, inside.term) = (leader, term);
        self.leads.store(leader, Ordering::Release);
        if leader {
            inside.rebuild_from(live);
        } else {
            inside.forget();
            inside.news |= told;
        }
        self.changed.notify_all();
    }

    /// Adds the changes of an applied batch. `live` is the state after the whole batch.
    pub fn applied(&self, signals: &[Signal], live: &dyn Live) {
        if !self.leads.load(Ordering::Acquire) {
            return;
        }
        let mut inside = self.inside.lock();
        let had_news = inside.has_news();
        inside.comparisons = 0;
        let full = inside.columns.len() + signals.len() > PENDING_MAX;
        if inside.rebuild || full || inside.has_outgrown_reset() {
            inside.rebuild_from(live);
        } else {
            (inside.cluster_us, inside.wall_us) = live.times();
            for signal in signals {
                inside.signal(signal, live);
            }
            inside.update_limits(live);
            if inside.agents.any_of_tenant && !inside.classes.by_tenant {
                inside.rebuild_from(live);
            }
        }
        let mut first = false;
        if !inside.columns.is_empty() {
            inside.urgent |=
                live.any_waits() && (inside.may_start || inside.freed > inside.handed_over || !inside.columns.agents.is_empty());
            first = inside.since.is_none();
            inside.since.get_or_insert_with(Instant::now);
        }
        // A policy that is resting before an urgent batch has already set its timer.
        if first || inside.reset || (inside.has_news() && !had_news) {
            self.changed.notify_all();
        }
    }

    /// Records that an installed snapshot replaced the state, so that the next batch holds the whole state.
    pub fn replaced(&self) {
        self.inside.lock().rebuild = true;
    }

    /// Restarts the feed for a policy that has lost its state. Once the next entry is applied, the whole state is sent, except
    /// for the ready tasks of the tenants in `left_out`.
    pub fn restart(&self, left_out: BTreeSet<String>) {
        let mut inside = self.inside.lock();
        inside.forget();
        (inside.rebuild, inside.left_out) = (true, left_out);
    }

    /// Returns the tenants whose tasks were sent to the policy since the last reset.
    pub fn tenants(&self) -> Vec<String> {
        self.inside.lock().tenants.names()
    }

    /// Returns the current term if this node is the leader.
    pub fn leading_term(&self) -> Option<u64> {
        let inside = self.inside.lock();
        inside.leader.then_some(inside.term)
    }

    /// Adds the loads that agents reported to this leader, in basis points.
    pub fn loads(&self, loads: &[(String, [u16; 3])]) {
        if !self.leads.load(Ordering::Acquire) {
            return;
        }
        let mut inside = self.inside.lock();
        for (agent_id, load_bp) in loads {
            // Skip unknown agents. The policy must receive an agent's registration before its load.
            if let Some(number) = inside.agents.known(agent_id)
                && inside.columns.load_agent.len() < PENDING_MAX
            {
                inside.columns.push_load(number, *load_bp);
                inside.load_at.push(Instant::now());
            }
        }
        // Load reports do not wake the policy. They are delivered with the next operation or when the wait times out.
    }

    /// Waits until there is something to decide. Returns `None` on timeout and after [`Feed::wake`] or [`Feed::stop`].
    pub fn wait(&self, timeout: Duration) -> Option<Batch> {
        let began = Instant::now();
        let until = began + timeout;
        let mut inside = self.inside.lock();
        if std::mem::take(&mut inside.deciding) {
            let rest = inside.taken_at.map_or(PACE, |taken_at| (began - taken_at) * REST);
            inside.next_at = inside.taken_at.map(|taken_at| (taken_at + PACE).max(began + rest.min(LINGER)));
        }
        while !inside.stopped && !inside.woken {
            let now = Instant::now();
            let due = inside.due(now);
            if due.is_some_and(|due| due <= now) || until <= now {
                break;
            }
            self.changed.wait_until(&mut inside, due.map_or(until, |due| due.min(until)));
        }
        inside.woken = false;
        let news = inside.has_news() || inside.has_riders();
        if inside.stopped || !news { None } else { Some(Batch { heartbeat_ms: self.heartbeat_ms, ..inside.take() }) }
    }

    /// Interrupts the scheduling policy's current or next call to [`Feed::wait`], so that its thread can handle a query.
    pub fn wake(&self) {
        self.inside.lock().woken = true;
        self.changed.notify_all();
    }

    /// Interrupts the current wait and makes all later waits return immediately.
    pub fn stop(&self) {
        self.inside.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Maps the numbers by which the scheduling policy refers to agents back to agent ids. An unknown number maps to `None`.
    pub fn agent_ids(&self, numbers: &[u32]) -> Vec<Option<Arc<str>>> {
        let inside = self.inside.lock();
        numbers.iter().map(|number| inside.agents.id(*number).cloned()).collect()
    }
}

impl Inside {
    fn has_news(&self) -> bool {
        self.news || self.reset || self.urgent
    }

    /// Returns when the pending changes must be delivered, or `None` if there are none apart from load and progress reports.
    fn due(&self, now: Instant) -> Option<Instant> {
        if self.news || self.reset {
            return Some(now);
        }
        let since = self.since?;
        Some(if self.urgent { self.next_at.unwrap_or(since) } else { since + LINGER })
    }

    /// Returns true if any non-urgent data is pending: operations, load reports or progress reports.
    fn has_riders(&self) -> bool {
        let reports = [&self.columns.load_agent, &self.columns.progress_task, &self.columns.stepped_task];
        !self.columns.is_empty() || reports.iter().any(|column| !column.is_empty())
    }

    fn take(&mut self) -> Batch {
        (self.news, self.urgent, self.since) = (false, false, None);
        (self.may_start, self.freed, self.handed_over) = (false, 0, 0);
        (self.taken_at, self.deciding) = (Some(Instant::now()), true);
        for at in self.load_at.drain(..) {
            let age_ms = u32::try_from(at.elapsed().as_millis()).unwrap_or(u32::MAX);
            self.columns.load_age_ms.extend_from_slice(&age_ms.to_le_bytes());
        }
        Batch {
            reset: std::mem::take(&mut self.reset),
            leader: self.leader,
            term: self.term,
            cluster_us: self.cluster_us,
            wall_us: self.wall_us,
            heartbeat_ms: 0,
            columns: std::mem::take(&mut self.columns),
        }
    }

    /// Returns the highest count among the classes, tenants, graphs, agents, limits and gangs that have been given numbers.
    fn numbered(&self) -> usize {
        let starts = self.limits.len().max(self.gangs.len());
        self.classes.len().max(self.tenants.len()).max(self.task_graphs.given()).max(self.agents.len()).max(starts)
    }

    fn policy_bytes(&self) -> usize {
        self.classes.policy_bytes + self.agents.policy_bytes
    }

    fn has_outgrown_reset(&self) -> bool {
        let (numbered, policy_bytes) = self.after_reset;
        self.numbered() > 2 * numbered + NUMBERED_MAX || self.policy_bytes() > 2 * policy_bytes + POLICY_BYTES_MAX
    }

    fn forget(&mut self) {
        (self.columns, self.classes, self.tenants, self.task_graphs, self.agents) = Default::default();
        (self.limits, self.gangs, self.load_at) = Default::default();
        (self.rebuild, self.reset, self.urgent, self.since) = (false, false, false, None);
    }

    fn rebuild_from(&mut self, live: &dyn Live) {
        self.forget();
        self.reset = true;
        (self.cluster_us, self.wall_us) = live.times();
        self.columns.set_weights(live.weights());
        let (agents, columns) = (&mut self.agents, &mut self.columns);
        live.each_agent(&mut |agent_id, row| agents.describe(agent_id, row, live.drain_until(&row.node_id), columns));
        self.classes.by_tenant = self.agents.any_of_tenant;
        live.each_placeable(&mut |id, task| match task.status() {
            Status::Ready if live.is_held_back(task) => {}
            Status::Ready => self.ready(id, task, live),
            status if status.held() => self.taken(id, task, &task.assigned_agent_id, live),
            _ => {}
        });
        live.each_stopping(&mut |row| self.stopping(row, live));
        self.update_limits(live);
        self.after_reset = (self.numbered(), self.policy_bytes());
    }

    fn update_limits(&mut self, live: &dyn Live) {
        self.may_start |= self.limits.update(live, &mut self.columns);
    }

    fn signal(&mut self, signal: &Signal, live: &dyn Live) {
        match signal {
            // Do not queue a task that has since been assigned or has finished. Its `Taken` or `Gone` signal follows.
            Signal::Ready { task } => {
                if let Some(row) = live.task(*task).filter(|row| !row.status().held()) {
                    self.ready(*task, &row, live);
                    self.lend_priority(&row, live);
                }
            }
            // The policy may have reserved capacity for this task, which other tasks can now use.
            Signal::Gone { task } => {
                self.columns.push(Op::Gone, *task, &Row::default());
                self.may_start = true;
            }
            Signal::Taken { task, agent, .. } => match live.task(*task) {
                Some(row) => {
                    self.taken(*task, &row, agent, live);
                    self.time_if_direct(&row);
                }
                // The task finished in the same batch, so the policy only needs to know that it left the queue.
                None => self.columns.push(Op::Gone, *task, &Row::default()),
            },
            Signal::Freed { task, agent, run_us, success, cause, size_hint, quality_bp, .. } => {
                let flags = match cause {
                    EndCause::Other => 0,
                    EndCause::Suspended => flags::SUSPENDED,
                    EndCause::NotRetryable => flags::NOT_RETRYABLE,
                };
                let is_reported = success.is_some() || *cause == EndCause::Suspended;
                let row = Row {
                    flags,
                    agent: self.agents.number(agent),
                    run_us: if is_reported { (*run_us).max(1) } else { 0 },
                    size_hint: *size_hint,
                    success: success.unwrap_or(false),
                    quality_bp: *quality_bp,
                    ..Row::default()
                };
                self.columns.push(Op::Freed, *task, &row);
                self.freed += 1;
            }
            Signal::Stopping(row) => self.stopping(row, live),
            Signal::Stopped(row) => {
                let agent = self.agents.number(&row.occupant.assigned_agent_id);
                self.columns.push(Op::Freed, row.alias(), &Row { agent, ..Row::default() });
                self.may_start = true;
            }
            Signal::Progressed { task, progress_bp, checkpoint } if self.columns.progress_flags.len() < PENDING_MAX => {
                self.columns.push_progress(*task, *progress_bp, *checkpoint);
            }
            Signal::Stepped { task } if self.columns.stepped_flags.len() < PENDING_MAX => {
                if let Some(row) = live.task(*task).filter(|row| row.status().held()) {
                    self.columns.push_stepped(*task, &row);
                }
            }
            Signal::Expanded { task } => self.task_graphs.expanded(*task, live, &mut self.classes, &mut self.columns),
            Signal::Status { task, status } if status.ended() => {
                self.task_graphs.ended(*task, &mut self.columns);
                self.limits.ended(*task, &mut self.columns);
            }
            Signal::KeyPlaces { key } => self.limits.places_changed(key),
            Signal::Stale { task, agent } => self.stale(*task, agent, live),
            Signal::AgentChanged { agent } => self.agent(agent, live),
            Signal::Members => {
                let (agents, columns) = (&mut self.agents, &mut self.columns);
                live.each_agent(&mut |agent_id, row| agents.describe(agent_id, row, live.drain_until(&row.node_id), columns));
            }
            Signal::Settings => self.columns.set_weights(live.weights()),
            Signal::Tenant { tenant } => self.tenants.describe(tenant, live, &mut self.columns),
            Signal::Pause { before, after } => live.each_placeable(&mut |id, task| {
                if task.status() == Status::Ready && (before.holds(task) || after.holds(task)) {
                    self.ready(id, task, live);
                }
            }),
            _ => {}
        }
    }

    /// Adds a ready task to the policy's queue, or removes it from the queue if it is held back.
    fn ready(&mut self, id: TaskId, task: &TaskRow, live: &dyn Live) {
        if live.is_held_back(task) || self.left_out.contains(&task.tenant) {
            self.columns.push(Op::Gone, id, &Row::default());
            return;
        }
        let ahead = (!task.ahead_agent_id.is_empty()).then(|| self.agents.number(&task.ahead_agent_id));
        let last =
            task.holding.as_ref().and_then(|holding| self.agents.known(&holding.last_agent_id)).filter(|_| ahead.is_none());
        let resumes = if last.is_some() { flags::RESUMES } else { 0 };
        let flags = resumes | if flags::has_last_chance(task, live) { flags::LAST_CHANCE } else { 0 };
        let waiters = if task.has_claims() { live.priority_of_waiters(&task.tenant, id) } else { None };
        let borrowed_priority = waiters.filter(|priority| *priority > task.priority);
        let row = Row { agent: ahead.or(last).unwrap_or(0), flags, borrowed_priority, ..self.row(id, task, live) };
        self.columns.push(Op::Ready, id, &row);
        self.may_start = self.may_start || self.may_have_agent(task, live);
    }

    /// If a task waits for the claims of a less urgent task that is queued, queues that task again with the higher priority.
    fn lend_priority(&mut self, waiter: &TaskRow, live: &dyn Live) {
        if waiter.held_back() != HeldBack::Claim {
            return;
        }
        let Some(id) = TaskId::parse(&waiter.held_back_by) else { return };
        let Some(holder) = live.task(id) else { return };
        if holder.status() == Status::Ready && holder.priority < waiter.priority {
            self.ready(id, &holder, live);
        }
    }

    /// Returns false if no agent could run the task, even if it were idle. The task then needs no decision until an agent
    /// changes, and every change of an agent is urgent while a task is waiting.
    fn may_have_agent(&mut self, task: &TaskRow, live: &dyn Live) -> bool {
        let needs_bytes = task.requirements.as_ref().map_or(0, Message::encoded_len);
        live.any_agent(&mut |agent| {
            let offers = agent.capabilities.len() + agent.resources.len() + agent.labels.len();
            self.comparisons += 1 + agent.task_types.len() + (1 + needs_bytes) * (1 + offers);
            self.comparisons > COMPARISONS_MAX || (agent.status() == AgentStatus::Up && machine::tasks_at_once(agent, task) > 0)
        })
    }

    fn taken(&mut self, id: TaskId, task: &TaskRow, agent_id: &str, live: &dyn Live) {
        let agent = self.agents.number(agent_id);
        let row = Row { agent, ..self.row(id, task, live) };
        self.columns.push(Op::Taken, id, &row);
        // Count the assignments that the state machine made directly. They have no score components, which only the scheduling
        // policy records.
        self.handed_over += u64::from(task.score_terms.is_empty());
    }

    /// Measures how long the log entry took in which the state machine has just assigned a task. The policy times its own
    /// assignments.
    fn time_if_direct(&mut self, task: &TaskRow) {
        if task.score_terms.is_empty() {
            let assigned_wall_us = self.wall_us.saturating_sub(self.cluster_us.saturating_sub(task.assigned_cluster_us));
            let took = SystemTime::now().duration_since(UNIX_EPOCH + Duration::from_micros(assigned_wall_us)).unwrap_or_default();
            self.columns.direct_us.extend_from_slice(&(took.as_micros() as u64).to_le_bytes());
        }
    }

    /// Shows a stopping attempt to the policy as a task of its own, which occupies the same resources and concurrency key.
    fn stopping(&mut self, row: &codec::row::StoppingRow, live: &dyn Live) {
        self.taken(row.alias(), &row.occupant, &row.occupant.assigned_agent_id, live);
    }

    /// Builds a task's row with the numbers of its class, tenant and graph. Any that are new are added to the columns.
    fn row<'t>(&mut self, id: TaskId, task: &'t TaskRow, live: &dyn Live) -> Row<'t> {
        let class = self.classes.of(task, &mut self.columns);
        let tenant = self.tenants.of(task, live, &mut self.columns);
        let unit = self.task_graphs.of(task, live, &mut self.classes, &mut self.columns);
        let (limit, gang) = (self.limits.of(id, task, live, &mut self.columns), self.gangs.of(task, &mut self.columns));
        Row { task: Some(task), class, tenant, unit, limit, gang, job: job_of(id, task, live), ..Row::default() }
    }

    /// Handles an assignment that the state machine rejected. The scheduling policy is sent the task's current state and releases
    /// the capacity that it had reserved on the agent.
    fn stale(&mut self, id: TaskId, agent_id: &str, live: &dyn Live) {
        self.agent(agent_id, live);
        self.may_start = true;
        let task = live.task(id);
        let held_by = task.as_ref().filter(|task| task.status().held()).map(|task| task.assigned_agent_id.as_str());
        if held_by != Some(agent_id) {
            let agent = self.agents.number(agent_id);
            self.columns.push(Op::Freed, id, &Row { agent, ..Row::default() });
        }
        match task {
            Some(task) if task.status() == Status::Ready => self.ready(id, &task, live),
            _ => self.columns.push(Op::Gone, id, &Row::default()),
        }
    }

    fn agent(&mut self, agent_id: &str, live: &dyn Live) {
        if let Some(row) = live.agent(agent_id) {
            self.agents.describe(agent_id, &row, live.drain_until(&row.node_id), &mut self.columns);
        }
    }
}

/// Returns a number that identifies the topmost ancestor of a task. Tasks without a parent get 0, and so do tasks with a
/// concurrency key, because the tasks of one key start in order.
fn job_of(id: TaskId, task: &TaskRow, live: &dyn Live) -> u64 {
    let has_key = task.start.as_ref().is_some_and(|rules| rules.concurrency.is_some());
    if task.parent_id.is_empty() || has_key {
        return 0;
    }
    let root = live.root_of(id).map_or(0, |root| u128::from_le_bytes(root.0));
    (root >> 64) as u64 ^ (root as u64).rotate_left(17)
}

#[cfg(test)]
mod tests;
