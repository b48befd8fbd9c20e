//! Turns random operations into commands that refer to existing tasks and agents.

mod attempts;
mod blobs;
mod cluster;
mod journal;
mod leader;
mod state;
mod steps;
mod tasks;

use codec::TaskId;
use codec::command::*;

use crate::common::{Cluster, budgets, id, register};
use crate::operations::{Aim, Op};

/// A cluster, together with the state needed to build commands for it.
pub struct History {
    pub cluster: Cluster,
    next_id: u64,
    /// The kind of task that the current operation should target.
    aim: Option<Aim>,
    /// Whether values are replaced with blob references.
    refers: bool,
}

impl History {
    pub fn new() -> Self {
        let mut cluster = Cluster::new();
        cluster.run((0..4).map(|a| register(&format!("a{a}"), &format!("n{}", a % 3 + 1), 2)).collect());
        cluster.run(budgets::first());
        Self { cluster, next_id: 0, aim: None, refers: false }
    }

    /// Returns the commands for an operation, based on the cluster's current state.
    pub fn bodies(&mut self, op: &Op) -> Vec<Body> {
        let mut bodies = self.plain_bodies(op);
        if self.refers {
            bodies.iter_mut().for_each(|body| self.refer(body));
        }
        bodies
    }

    fn plain_bodies(&mut self, op: &Op) -> Vec<Body> {
        vec![match op.clone() {
            Op::Submit { .. } => self.submit_body(op),
            Op::Dag { children, policy, optional, chain } => self.dag_body(children, policy, optional, chain),
            Op::Resubmit { task, same } => self.resubmit_body(task, same),
            Op::Expand { task, children, policy, stale, plan } => {
                self.expand_body(self.pick(task), children, policy, stale, plan)
            }
            Op::Register { agent, slots } => Self::register_body(agent, slots),
            Op::Reset { agent } => Body::ResetAgent(ResetAgent { agent_id: agent_name(agent) }),
            Op::Leave { agent } => Body::LeaveAgent(LeaveAgent { agent_id: agent_name(agent) }),
            Op::DrainAgent { agent, drain } => {
                Body::DrainAgent(DrainAgent { agent_id: agent_name(agent), drain, is_lasting: false })
            }
            Op::DrainNode { node, drain } => Self::drain_node_body(node, drain),
            Op::Member { verb, node, other, role, raft_id } => self.member_body(verb, node, other, role, raft_id),
            Op::Assign { task, agent, stale } => self.assign_body(task, agent, stale),
            Op::Ahead { task, agent } => self.ahead_body(task, agent),
            Op::Direct { task, agent, agents } => self.direct_body(task, agent, agents),
            Op::Start { task, stale } => self.start_body(task, stale),
            Op::Progress { task } => self.progress_body(task),
            Op::Resolve { task, itself, loser } => self.resolve_body(task, itself, loser),
            Op::Complete { task, stale, read } => self.complete_body(task, stale, read),
            Op::Fail { task, retryable } => self.fail_body(task, retryable),
            Op::Cancel { task, kill } => Body::Cancel(Cancel { task_id: self.pick(task).to_vec(), kill, grace_ms: 300 }),
            Op::Reschedule { task, later } => self.reschedule_body(task, later),
            Op::Revoke { task } => self.revoke_body(task),
            Op::Forecast { task, ms } => self.forecast_body(task, ms),
            Op::Audit => Body::Audit(Audit { by: "ops".into(), action: "PUT /settings".into(), ..Audit::default() }),
            Op::Retry { task } => Body::Retry(Retry { task_id: self.pick(task).to_vec(), ..Retry::default() }),
            Op::Lose { agent } => self.lose_body(agent),
            Op::Poison { task } => return self.poison(self.pick(task)),
            Op::Wait { ms } => self.wait_body(ms),
            Op::Forget => self.forget_body(),
            Op::Lock { .. } => self.lock_body(op),
            Op::Document { pause, most } => Self::document_body(pause, most),
            Op::Ask { task, signal, otherwise, stale } => self.ask_body(task, signal, otherwise, stale),
            Op::Answer { task, signal } => self.answer_body(task, signal),
            Op::Negotiate { matter, unwanted, deadline_ms } => self.negotiate_body(matter, unwanted, deadline_ms),
            Op::Bid { task, cost, p90_ms, refuses } => return self.bids(self.pick(task), cost, p90_ms, refuses),
            Op::Offer { task, deadline_ms } => self.offer_body(task, deadline_ms),
            Op::Put { key, absent, lease } => self.put_body(key, absent, lease),
            Op::Lease { lease, verb } => Self::lease_body(lease, verb),
            Op::Txn { operations, version, task } => self.txn_body(&operations, version, task),
            Op::Delete { key } => Self::delete_body(key),
            Op::Budget { part, limit } => Self::budget_body(part, limit),
            Op::Quota { second, bounds } => Self::quota_body(second, bounds),
            Op::Spend { task, amount } => self.spend_body(task, amount),
            Op::Step { task, n, op } => self.step_body(self.pick(task), n, op),
            Op::Journal { task, op } => self.journal_body(self.pick(task), op),
            Op::RetryChanged { task, payload_bytes, limit } => self.retry_body(task, payload_bytes, limit),
            Op::AnswerBudget { part, raise_by } => Self::answer_budget_body(part, raise_by),
            Op::SkipTime { ms } => Body::SkipTime(SkipTime { skip_ms: ms }),
            Op::Aimed(aim, op) => {
                self.aim = Some(aim);
                let bodies = self.bodies(&op);
                self.aim = None;
                return bodies;
            }
            Op::Again | Op::NewSession => unreachable!("handled by the caller"),
        }]
    }

    fn fresh(&mut self) -> TaskId {
        self.next_id += 1;
        id(self.next_id)
    }

    /// Maps a random number to an existing task, preferring tasks that match the current aim.
    fn pick(&self, wanted: u64) -> TaskId {
        let hit = |aim: Aim| self.cluster.rows.tasks().filter(move |(_, row)| aim.hits(row)).map(|(id, _)| id);
        let hits: Vec<TaskId> = self.aim.into_iter().flat_map(hit).collect();
        hits.get(wanted as usize % hits.len().max(1)).copied().unwrap_or(id(wanted % self.next_id.max(1) + 1))
    }

    fn holder(&self, task: TaskId, stale: bool) -> (u32, String) {
        let row = self.cluster.row(task).unwrap_or_default();
        (row.epoch + u32::from(stale), row.assigned_agent_id)
    }
}

fn agent_name(agent: u8) -> String {
    format!("a{agent}")
}
