//! What the policy is told: deltas of queue, agents and loads, gathered on the leader.
//!
//! What always holds:
//! * the apply thread alone adds, so the order of operations is the order of the log;
//! * a batch after `reset` holds the whole state; later batches only what changed since;
//! * what is pending is bounded: a policy that does not read gets a reset instead of a backlog;
//! * a task that is paused or held back is not in the policy's queue;
//! * while no task waits, or agents take what waits by themselves, nothing is to be decided: what happens is told in portions,
//!   [`LINGER`] after the first of it;
//! * on a node that does not lead, a batch costs one atomic load.

mod columns;
mod live;
mod start;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use codec::TaskId;
use codec::row::{Status, TaskRow};
use machine::Signal;
use parking_lot::{Condvar, Mutex};

use columns::{Agents, Classes, Row, TaskGraphs, Tenants};
pub use columns::{Columns, Op};
pub use live::Live;
use start::{Gangs, Limits};

/// Operations that wait for the policy; beyond it everything is told anew.
pub const PENDING_MAX: usize = 4_000_000;
/// Classes, tenants, graphs and agents numbered since the last reset; beyond it the numbers start over.
pub const NUMBERED_MAX: usize = 1_000_000;

/// How long the policy may not know of what changes no decision: it costs the leader a fixed time for each batch.
const LINGER: Duration = Duration::from_millis(20);
/// Least time between two batches while tasks wait: under load one decision then places several of them.
const PACE: Duration = Duration::from_millis(1);
/// So many times as long as the policy took for a batch it leaves the processor to others, [`LINGER`] at most.
const REST: u32 = 3;

/// One answer to [`Feed::wait`].
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Forget everything first; the columns then hold the whole state.
    pub reset: bool,
    /// False once after leadership was lost: decide nothing more.
    pub leader: bool,
    pub term: u64,
    pub cluster_us: u64,
    pub wall_us: u64,
    /// How often agents beat: a load older than a few of these says nothing.
    pub heartbeat_ms: u64,
    pub columns: Columns,
}

#[derive(Default)]
struct Inside {
    leader: bool,
    term: u64,
    /// The next [`Feed::applied`] tells everything.
    rebuild: bool,
    reset: bool,
    /// Leadership changed and was not told yet.
    news: bool,
    stopped: bool,
    /// The wait of now, or the next one, ends without news.
    woken: bool,
    /// The columns hold something that may let a task start.
    urgent: bool,
    /// A task has become ready, or something else has changed that a decision may depend on.
    may_start: bool,
    /// Attempts that ended, and those that the log began without a decision: what they took is free for nobody.
    freed: u64,
    handed_over: u64,
    /// Since when they hold something.
    since: Option<Instant>,
    /// When the last batch was taken.
    taken_at: Option<Instant>,
    /// The policy has not come back from it.
    deciding: bool,
    /// When the next one may be taken at the earliest.
    next_at: Option<Instant>,
    cluster_us: u64,
    wall_us: u64,
    columns: Columns,
    /// When each load of the columns came.
    load_at: Vec<Instant>,
    classes: Classes,
    tenants: Tenants,
    task_graphs: TaskGraphs,
    limits: Limits,
    gangs: Gangs,
    agents: Agents,
}

/// Shared by the apply thread, which adds, and the policy thread, which waits.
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

    /// Leadership as the raft side established it; called by the apply thread in log order.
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

    /// Adds what a batch changed. `live` is the state after the whole batch.
    pub fn applied(&self, signals: &[Signal], live: &dyn Live) {
        if !self.leads.load(Ordering::Acquire) {
            return;
        }
        let mut inside = self.inside.lock();
        let full = inside.columns.len() + signals.len() > PENDING_MAX;
        if inside.rebuild || full || inside.numbered() > NUMBERED_MAX {
            inside.rebuild_from(live);
        } else {
            (inside.cluster_us, inside.wall_us) = live.times();
            for signal in signals {
                inside.signal(signal, live);
            }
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
        if first || inside.has_news() {
            self.changed.notify_all();
        }
    }

    /// The state was replaced (an installed snapshot): the next batch tells everything.
    pub fn replaced(&self) {
        self.inside.lock().rebuild = true;
    }

    /// Loads that agents reported to this leader, in basis points.
    pub fn loads(&self, loads: &[(String, [u16; 3])]) {
        if !self.leads.load(Ordering::Acquire) {
            return;
        }
        let mut inside = self.inside.lock();
        for (agent_id, load_bp) in loads {
            // An agent that the policy was not told of is told with its registration first.
            if let Some(number) = inside.agents.known(agent_id)
                && inside.columns.load_agent.len() < PENDING_MAX
            {
                inside.columns.push_load(number, *load_bp);
                inside.load_at.push(Instant::now());
            }
        }
        // A load alone decides nothing: it rides with the next operation, or ends a wait that runs out.
    }

    /// Waits until there is something to decide; `None` when the time ran out, and after [`Feed::wake`] or [`Feed::stop`].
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

    /// Ends the wait of now, or else the next one: somebody has a question to the policy.
    pub fn wake(&self) {
        self.inside.lock().woken = true;
        self.changed.notify_all();
    }

    /// Ends every wait, now and later.
    pub fn stop(&self) {
        self.inside.lock().stopped = true;
        self.changed.notify_all();
    }

    /// The ids behind agent numbers of this leadership; an unknown number is `None`.
    pub fn agent_ids(&self, numbers: &[u32]) -> Vec<Option<Arc<str>>> {
        let inside = self.inside.lock();
        numbers.iter().map(|number| inside.agents.id(*number).cloned()).collect()
    }
}

impl Inside {
    fn has_news(&self) -> bool {
        self.news || self.reset || self.urgent
    }

    /// When what is inside is to be told; `None` for nothing, or only what rides along.
    fn due(&self, now: Instant) -> Option<Instant> {
        if self.news || self.reset {
            return Some(now);
        }
        let since = self.since?;
        Some(if self.urgent { self.next_at.unwrap_or(since) } else { since + LINGER })
    }

    /// What waits for company: loads and progress for an operation, operations for more of them.
    fn has_riders(&self) -> bool {
        !self.columns.is_empty() || !self.columns.load_agent.is_empty() || !self.columns.progress_task.is_empty()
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

    /// The longest list of numbers.
    fn numbered(&self) -> usize {
        let starts = self.limits.len().max(self.gangs.len());
        self.classes.len().max(self.tenants.len()).max(self.task_graphs.given()).max(self.agents.len()).max(starts)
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
    }

    fn signal(&mut self, signal: &Signal, live: &dyn Live) {
        match signal {
            // A task that has an agent or has ended since needs no place in the queue: its `Taken` or `Gone` follows.
            Signal::Ready { task } => {
                if let Some(row) = live.task(*task).filter(|row| !row.status().held()) {
                    self.ready(*task, &row, live);
                }
            }
            // A place may have been kept for it.
            Signal::Gone { task } => {
                self.columns.push(Op::Gone, *task, &Row::default());
                self.may_start = true;
            }
            Signal::Taken { task, agent, .. } => match live.task(*task) {
                Some(row) => self.taken(*task, &row, agent, live),
                // It has ended in the same batch: all that counts is that it left the queue.
                None => self.columns.push(Op::Gone, *task, &Row::default()),
            },
            Signal::Freed { task, agent, run_us, success, size_hint, quality_bp, .. } => {
                let row = Row {
                    agent: self.agents.number(agent),
                    run_us: if success.is_some() { (*run_us).max(1) } else { 0 },
                    size_hint: *size_hint,
                    success: success.unwrap_or(false),
                    quality_bp: *quality_bp,
                    ..Row::default()
                };
                self.columns.push(Op::Freed, *task, &row);
                self.freed += 1;
            }
            Signal::Progressed { task, progress_bp, checkpoint } if self.columns.progress_flags.len() < PENDING_MAX => {
                self.columns.push_progress(*task, *progress_bp, *checkpoint);
            }
            Signal::Expanded { task } => self.task_graphs.expanded(*task, live, &mut self.classes, &mut self.columns),
            Signal::Status { task, status } if status.ended() => self.task_graphs.ended(*task, &mut self.columns),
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

    /// The task waits for an agent; if it is held back, out of the policy's sight.
    fn ready(&mut self, id: TaskId, task: &TaskRow, live: &dyn Live) {
        if live.is_held_back(task) {
            self.columns.push(Op::Gone, id, &Row::default());
            return;
        }
        let agent = if task.ahead_agent_id.is_empty() { 0 } else { self.agents.number(&task.ahead_agent_id) };
        let row = Row { agent, ..self.row(task, live) };
        self.columns.push(Op::Ready, id, &row);
        self.may_start = true;
    }

    fn taken(&mut self, id: TaskId, task: &TaskRow, agent_id: &str, live: &dyn Live) {
        let agent = self.agents.number(agent_id);
        let row = Row { agent, ..self.row(task, live) };
        self.columns.push(Op::Taken, id, &row);
        // A decision has terms.
        self.handed_over += u64::from(task.score_terms.is_empty());
    }

    /// A task with the numbers of its class, tenant and graph; those that are new are told.
    fn row<'t>(&mut self, task: &'t TaskRow, live: &dyn Live) -> Row<'t> {
        let class = self.classes.of(task, &mut self.columns);
        let tenant = self.tenants.of(task, live, &mut self.columns);
        let unit = self.task_graphs.of(task, live, &mut self.classes, &mut self.columns);
        let (limit, gang) = (self.limits.of(task, &mut self.columns), self.gangs.of(task, &mut self.columns));
        Row { task: Some(task), class, tenant, unit, limit, gang, ..Row::default() }
    }

    /// A refused assignment: the policy takes back what it had reserved, and sees the task as it is.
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

#[cfg(test)]
mod tests;
