//! Builds the commands with which agents report on their tasks and bid for tasks.

use std::sync::Arc;

use codec::TaskId;
use codec::command::*;
use machine::AgentState;

use super::History;
use crate::common::spec;

impl History {
    pub(super) fn start_body(&self, task: u64, stale: bool) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), stale);
        Body::Start(Start { task_id: self.pick(task).to_vec(), epoch, agent_id })
    }

    pub(super) fn progress_body(&self, task: u64) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), false);
        let log = vec![LogLine { wall_us: 1, level: "info".into(), text: "line".into() }];
        let (checkpoint, message) = (Some(vec![b'1'; task as usize]), "half".to_owned());
        let task_id = self.pick(task).to_vec();
        Body::Progress(Progress {
            reads: Vec::new(),
            task_id,
            epoch,
            agent_id,
            progress_bp: Some(5_000),
            message,
            checkpoint,
            log,
            sequence: task % 3,
            starts_in_ms: None,
        })
    }

    /// Builds an expansion in which each child depends on the previous one. The first depends on the parent's last existing
    /// child, if any.
    pub(super) fn expand_body(&mut self, task: TaskId, children: usize, policy: i32, stale: bool, plan: bool) -> Body {
        let (epoch, agent_id) = self.holder(task, stale);
        let siblings = self.cluster.rows.tasks().filter(|(_, row)| row.parent_id == task.0).map(|(id, _)| id.to_vec());
        let mut before: Option<Vec<u8>> = siblings.last();
        let tasks = (0..children).map(|at| {
            let child = self.fresh();
            let dependencies = before.replace(child.to_vec()).into_iter().collect();
            let cost_estimate = vec![Amount { name: "tokens".into(), amount: 1 }];
            TaskSpec { dependencies, on_dependency_failure: at as i32 % 3, cost_estimate, ..spec(child) }
        });
        let (tasks, task_id, join) = (tasks.collect(), task.to_vec(), Some(Join { policy, count: 1 }));
        if plan {
            let complete = Some(Complete { task_id, epoch, agent_id, ..Complete::default() });
            return Body::Plan(Plan { complete, tasks, join });
        }
        let idempotency_key = if children == 1 { "expansion".to_owned() } else { String::new() };
        Body::Expand(Expand {
            task_id,
            epoch,
            agent_id,
            tasks,
            join,
            idempotency_key,
            body_hash: vec![1; 16],
            ..Expand::default()
        })
    }

    pub(super) fn ask_body(&self, task: u64, signal: bool, otherwise: bool, stale: bool) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), stale);
        let (prompt, signal) = if signal { ("", "s") } else { ("?", "") };
        Body::Suspend(Suspend {
            task_id: self.pick(task).to_vec(),
            epoch,
            agent_id,
            name: signal.into(),
            prompt: prompt.into(),
            schema: b"{}".to_vec(),
            deadline_wall_us: if task.is_multiple_of(2) { self.cluster.wall_us + 700_000 } else { 0 },
            otherwise: otherwise.then(|| b"0".to_vec()),
            signal: signal.into(),
            checkpoint: otherwise.then(|| b"1".to_vec()),
            cost: Vec::new(),
        })
    }

    pub(super) fn spend_body(&self, task: u64, amount: u64) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), false);
        let cost = vec![Amount { name: "tokens".into(), amount }];
        Body::Spend(Spend { task_id: self.pick(task).to_vec(), epoch, agent_id, cost, ..Spend::default() })
    }

    pub(super) fn complete_body(&self, task: u64, stale: bool, read: Option<u64>) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), stale);
        Body::Complete(Complete {
            task_id: self.pick(task).to_vec(),
            epoch,
            agent_id,
            result: b"1".to_vec(),
            cost: if task.is_multiple_of(3) { vec![] } else { vec![Amount { name: "tokens".into(), amount: task }] },
            reads: read.map(|revision| KeyRead { key: "k0".into(), revision }).into_iter().collect(),
            ..Complete::default()
        })
    }

    pub(super) fn fail_body(&self, task: u64, retryable: bool) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), false);
        let task_id = self.pick(task).to_vec();
        let code = if task.is_multiple_of(2) { "429" } else { "boom" }.into();
        let (retry_after_ms, message, cost) = (retryable.then_some(task * 50), String::new(), vec![]);
        Body::Fail(Fail { task_id, epoch, agent_id, code, retryable, retry_after_ms, message, cost, ..Fail::default() })
    }

    /// Builds one command per agent, with a bid for every possible round. Most of these bids are therefore for the wrong round.
    pub(super) fn bids(&self, task: TaskId, cost: u64, p90_ms: u64, refuses: bool) -> Vec<Body> {
        let agents = self.cluster.machine.agents().enumerate();
        let body = |(at, (agent_id, agent)): (usize, (&Arc<str>, &AgentState))| {
            let refusal = if refuses && at % 2 == 0 { "busy" } else { "" };
            let bid = |round| Bid {
                cost_nanos: 0,
                task_id: task.to_vec(),
                round,
                cost: cost + at as u64,
                start_ms: 0,
                p90_ms: p90_ms / (at as u64 + 1),
                valid_ms: 1_000 + p90_ms,
                refusal: refusal.into(),
            };
            let (agent_id, agent_epoch) = (agent_id.to_string(), agent.row().agent_epoch);
            Body::PlaceBids(PlaceBids { agent_id, agent_epoch, bids: (1..=3).map(bid).collect() })
        };
        agents.map(body).collect()
    }
}
