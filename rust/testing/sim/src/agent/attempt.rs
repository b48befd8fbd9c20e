//! The lifecycle of a task attempt on a simulated agent. An attempt is assigned or prefetched, starts and runs. It ends when it
//! reports a result or the cluster revokes it.

use codec::TaskId;
use codec::command::{Bid, Body, Complete, Expand, Fail, KeyRead, Plan, Spend};
use codec::row::{Status, TaskRow};
use loops::agent_stream::CommandKind;

use super::{Agent, AgentStep, DEADLINE_US, Held, is_released};
use crate::client::{TASK_TOKENS, tokens};
use crate::crash::is_deadly;
use crate::outcome::{children, question};
use crate::world::{SimEvent, World};

/// The agent reports that an attempt has started only after it has run for this long, as the SDK does. A shorter attempt reports
/// only its result.
const REPORT_START_US: u64 = 50_000;

/// A task that was assigned to the agent in advance. It starts when one of the running tasks in `after` finishes.
pub(super) struct Prefetched {
    pub task: TaskId,
    pub epoch: u32,
    row: Box<TaskRow>,
    after: Vec<TaskId>,
}

impl Agent {
    /// Handles a command from the cluster, such as revoking or cancelling an attempt. Returns whether the agent dropped the
    /// attempt.
    pub(super) fn obey(&mut self, task: TaskId, epoch: u32, kind: CommandKind) -> bool {
        if kind == CommandKind::Revoke {
            return self.drop_attempt(task, epoch);
        }
        // Some functions ignore a cancellation or an exhausted budget and complete anyway.
        if let Some(held) = self.held.get_mut(&task).filter(|held| held.epoch == epoch) {
            held.fails |= self.rng.chance(5_000);
        }
        false
    }

    /// Drops an attempt and returns whether the agent held it.
    pub(super) fn drop_attempt(&mut self, task: TaskId, epoch: u32) -> bool {
        let was_prefetched = self.prefetched.take_if(|next| (next.task, next.epoch) == (task, epoch)).is_some();
        was_prefetched || (self.held.get(&task).is_some_and(|held| held.epoch == epoch) && self.held.remove(&task).is_some())
    }
}

impl World {
    pub(super) fn assigned(&mut self, agent: usize, task: TaskId, epoch: u32, row: Box<TaskRow>, after: Option<Vec<TaskId>>) {
        let this = &mut self.agents[agent];
        if this.listed().get(&task).is_some_and(|known| *known >= epoch) {
            return;
        }
        if let Some(after) = after {
            // An agent has at most one prefetched task. A new one means that the cluster has already given the previous one a
            // slot, so start that one now.
            if let Some(earlier) = this.prefetched.replace(Prefetched { task, epoch, row, after }) {
                self.begin(agent, earlier.task, earlier.epoch, &earlier.row);
            }
            self.begin_prefetched(agent);
        } else if row.status() == Status::Assigned && !row.negotiated && row.sharing.is_some() && this.rng.chance(2_000) {
            // Sometimes the agent declines a task that it won by bidding.
            self.report_bids(agent, vec![Bid { task_id: task.to_vec(), refusal: "changed its mind".into(), ..Bid::default() }]);
        } else {
            self.begin(agent, task, epoch, &row);
        }
    }

    /// Starts the prefetched attempt if a slot is free. The agent does not check whether the cluster has revoked or cancelled the
    /// task in the meantime.
    pub(super) fn begin_prefetched(&mut self, agent: usize) {
        let this = &mut self.agents[agent];
        let is_running = |task: &TaskId| this.held.get(task).is_some_and(|held| !held.reporting);
        if let Some(next) = this.prefetched.take_if(|next| next.after.is_empty() || !next.after.iter().all(is_running)) {
            self.begin(agent, next.task, next.epoch, &next.row);
        }
    }

    /// Starts an attempt. With `confirm_start`, the attempt does no work until its start has been committed.
    fn begin(&mut self, agent: usize, task: TaskId, epoch: u32, row: &TaskRow) {
        let (this, budget) = (&mut self.agents[agent], &self.budget);
        let (fails, asks) = (this.rng.chance(1_500), budget.shares && this.rng.chance(800));
        let (run_us, confirms) = (this.rng.skewed(5_000, 700_000), row.confirm_start && !is_released(agent));
        let is_turn = row.session().is_some();
        this.held.insert(
            task,
            Held { epoch, fails, plans: row.plans, is_turn, asks, waits_us: confirms.then_some(run_us), ..Held::default() },
        );
        if confirms {
            return self.report_start(agent, task, epoch);
        }
        // An agent that polls reports the start without delay, because its next poll is sent immediately and lists the attempt.
        let start_us = if is_released(agent) { 0 } else { REPORT_START_US };
        let mut steps = vec![(start_us, AgentStep::ReportStart { task, epoch }), (run_us, AgentStep::Work { task, epoch })];
        if budget.crashes && this.rng.chance(5_000) {
            steps.push((this.rng.below(run_us), AgentStep::Save { task, epoch, sequence: 1 }));
        }
        if this.rng.chance(1_000) {
            steps.push((this.rng.below(run_us), AgentStep::Expand { task, epoch }));
        }
        if row.reservation.is_some() && this.rng.chance(3_000) {
            steps.push((this.rng.below(run_us), AgentStep::Spend { task, epoch }));
        }
        for (delay_us, step) in steps {
            self.wake_agent_in(agent, delay_us, step);
        }
    }

    pub(super) fn start_answered(&mut self, agent: usize, task: TaskId, epoch: u32, is_accepted: bool) {
        let this = &mut self.agents[agent];
        let held = this.held.get_mut(&task).filter(|held| held.epoch == epoch);
        let Some(run_us) = held.and_then(|held| held.waits_us.take()) else { return };
        if is_accepted {
            self.wake_agent_in(agent, run_us, AgentStep::Work { task, epoch });
        } else {
            this.drop_attempt(task, epoch);
            self.reconnect(agent);
        }
    }

    /// Adds one to three child tasks, some of which depend on the previous one. Retries until the request gets a response.
    pub(super) fn expand(&mut self, agent: usize, task: TaskId, epoch: u32) {
        let now = self.now;
        let this = &mut self.agents[agent];
        if this.held.get(&task).is_none_or(|h| h.epoch != epoch || h.reporting || h.expanded) {
            return;
        }
        let tasks = children(&mut this.rng, now, self.budget.shares);
        let (task_id, agent_id, idempotency_key) = (task.to_vec(), this.id.clone(), format!("{task}.{epoch}"));
        let body = Expand { task_id, epoch, agent_id, tasks, idempotency_key, body_hash: vec![1; 16], ..Expand::default() };
        let request = self.propose_for_agent(agent, Body::Expand(body));
        let this = &mut self.agents[agent];
        this.expansions.insert(request, (task, epoch));
        let (serial, when) = (this.serial, now + DEADLINE_US + 300_000);
        self.queue.push(when, SimEvent::Agent { agent, serial, step: AgentStep::Expand { task, epoch } });
    }

    pub(super) fn spend(&mut self, agent: usize, task: TaskId, epoch: u32) {
        let this = &mut self.agents[agent];
        if this.held.get(&task).is_none_or(|held| held.epoch != epoch || held.reporting) {
            return;
        }
        let (task_id, agent_id, cost) = (task.to_vec(), this.id.clone(), tokens(this.rng.below(TASK_TOKENS)));
        self.propose_for_agent(agent, Body::Spend(Spend { task_id, epoch, agent_id, cost, ..Spend::default() }));
    }

    pub(super) fn work(&mut self, agent: usize, task: TaskId, epoch: u32) {
        if self.budget.crashes && is_deadly(task) && self.agents[agent].works_on(task, epoch) {
            return self.crash_agent(agent);
        }
        if self.budget.steps && !is_released(agent) && self.execute_step(agent, task, epoch) {
            return;
        }
        let this = &mut self.agents[agent];
        let Some(held) = this.held.get_mut(&task).filter(|held| held.epoch == epoch && !held.reporting) else { return };
        held.reporting = true;
        let (task_id, agent_id) = (task.to_vec(), this.id.clone());
        // Some attempts report no cost, and some cost more than they reserved.
        let shares = self.budget.shares;
        let cost = if shares && this.rng.chance(7_000) { tokens(this.rng.below(TASK_TOKENS * 5 / 4)) } else { Vec::new() };
        let body = if held.asks {
            Body::Suspend(question(&mut this.rng, self.now, task, epoch, agent_id))
        } else if held.fails {
            let retryable = this.rng.chance(8_000);
            let turned_away = shares && this.rng.chance(3_000);
            let (code, message) = (if turned_away { "429" } else { "error" }.into(), "it went wrong".into());
            let retry_after_ms = turned_away.then(|| this.rng.range(100, 2_000));
            Body::Fail(Fail { task_id, epoch, agent_id, code, message, retryable, retry_after_ms, cost, ..Fail::default() })
        } else {
            let result = if held.plans { Vec::new() } else { format!("\"{}.{epoch}\"", this.id).into_bytes() };
            // Some results are valid only if a key still has the revision that the task read. The random revision is usually out
            // of date.
            let reads = if shares && this.rng.chance(500) {
                vec![KeyRead { key: "k0".into(), revision: this.rng.below(50) }]
            } else {
                Vec::new()
            };
            let session = held.is_turn.then(|| crate::conversations::update(&mut this.rng, &result));
            let complete = Complete { task_id, epoch, agent_id, result, cost, reads, session, ..Complete::default() };
            if held.plans {
                let tasks = children(&mut this.rng, self.now, self.budget.shares);
                Body::Plan(Plan { complete: Some(complete), tasks, join: None })
            } else {
                Body::Complete(complete)
            }
        };
        self.report_item(agent, Some((task, epoch)), body);
        self.begin_prefetched(agent);
    }
}
