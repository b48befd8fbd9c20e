//! Builds the commands that clients send for tasks and graphs.

use codec::TaskId;
use codec::command::*;

use super::History;
use crate::common::{budgets, spec, submit};
use crate::operations::{self, Op, sharing};

impl History {
    pub(super) fn submit_body(&mut self, op: &Op) -> Body {
        let Op::Submit { dependency, policy, run_ms, not_before_ms, attempts, slots, key, claims } = op else { unreachable!() };
        let (budget, quotas, tokens) = operations::allowance(*run_ms);
        let dependencies = dependency.map(|d| self.pick(d).to_vec()).into_iter().collect();
        let task = self.fresh();
        let wall_us = self.cluster.wall_us;
        let spec = TaskSpec {
            dependencies,
            on_dependency_failure: *policy,
            run_ms: *run_ms / 1_000 * 700,
            idempotent: *run_ms % 4 != 0,
            releases_while_waiting: *run_ms % 13 == 0,
            total_ms: if *run_ms % 5 == 0 { 4_000 } else { 0 },
            queue_ms: if *run_ms % 7 == 0 { 1_500 } else { 0 },
            not_before_wall_us: if *not_before_ms > 0 { wall_us + not_before_ms * 1_000 } else { 0 },
            retry: Some(RetryPolicy {
                max_attempts: *attempts,
                backoff_ms: 100,
                factor_milli: 2_000,
                max_backoff_ms: 500,
                non_retryable: vec![],
            }),
            requirements: Some(Requirements {
                resources: vec![Amount { name: "slots".into(), amount: *slots }],
                ..Requirements::default()
            }),
            cost_estimate: vec![Amount { name: "tokens".into(), amount: tokens }],
            start: (*run_ms % 3 == 0).then(|| {
                let concurrency = Some(Concurrency { key: "k".into(), max: *attempts });
                let gang = (*run_ms % 2 == 0).then(|| Gang { id: "g".into(), size: 1 });
                StartRules { concurrency, gang, ..StartRules::default() }.into()
            }),
            sharing: sharing(*claims, budgets::sharing(budget, &quotas))
                .map(|sharing| Box::new(Sharing { protects_claims: (*attempts == 2).then_some(true), ..sharing })),
            priority: i32::from(*claims) % 11,
            deadline_wall_us: if *run_ms % 11 == 0 { wall_us + 2_000_000 } else { 0 },
            predicted_ms: if *run_ms % 11 == 0 { *run_ms * 2 } else { 0 },
            ..spec(task)
        };
        let idempotency_key = key.map(|k| format!("key{k}")).unwrap_or_default();
        Body::Submit(Submit {
            tenant: "default".into(),
            idempotency_key,
            body_hash: vec![*attempts as u8; 16],
            tasks: vec![spec],
            turn: None,
        })
    }

    pub(super) fn dag_body(&mut self, children: usize, policy: i32, optional: bool, chain: bool) -> Body {
        let parent = self.fresh();
        let sharing = budgets::sharing(if chain { "part" } else { "" }, &[]).map(Box::new);
        let mut tasks = vec![TaskSpec { join: Some(Join { policy, count: 1 }), payload: vec![], sharing, ..spec(parent) }];
        for at in 0..children {
            let child = self.fresh();
            let dependencies = if chain && at > 0 { vec![tasks[at].id.clone()] } else { vec![] };
            let on_dependency_failure = at as i32 % 3;
            let parent_id = parent.to_vec();
            let (optional, plans) = (optional && at == 0, policy == 0 && at == 1);
            let cost_estimate = vec![Amount { name: "tokens".into(), amount: at as u64 }];
            tasks.push(TaskSpec {
                parent_id,
                dependencies,
                on_dependency_failure,
                optional,
                plans,
                cost_estimate,
                ..spec(child)
            });
        }
        Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks, ..Submit::default() })
    }

    pub(super) fn resubmit_body(&self, task: u64, same: bool) -> Body {
        let task = self.pick(task);
        let body_hash = if same { task.to_vec() } else { vec![0; 16] };
        Body::Submit(Submit { tenant: "default".into(), body_hash, tasks: vec![spec(task)], ..Submit::default() })
    }

    pub(super) fn reschedule_body(&self, task: u64, later: bool) -> Body {
        let not_before_wall_us = later.then_some(self.cluster.wall_us + 800_000);
        let exclude_agents = if later { vec!["a0".to_owned()] } else { vec![] };
        Body::Reschedule(Reschedule { task_id: self.pick(task).to_vec(), exclude_agents, priority: Some(2), not_before_wall_us })
    }

    pub(super) fn resolve_body(&self, task: u64, itself: bool, loser: i32) -> Body {
        let id = self.pick(task);
        let row = self.cluster.row(id).unwrap_or_default();
        let holder = TaskId::parse(&row.held_back_by).unwrap_or(id);
        Body::ResolveConflict(ResolveConflict {
            tenant: "default".into(),
            revision: row.conflict_revision,
            position: row.conflict_position,
            winner: if itself { id } else { holder }.to_vec(),
            loser,
            preview: None,
        })
    }

    pub(super) fn negotiate_body(&mut self, matter: i32, unwanted: i32, deadline_ms: u64) -> Body {
        let terms = Some(Negotiate { matter, round_ms: 500, unwanted });
        let deadline_wall_us = self.cluster.wall_us + deadline_ms * 1_000 + 2_000_000;
        let sharing = Some(Sharing { negotiate: terms, ..Sharing::default() }.into());
        submit(TaskSpec { sharing, deadline_wall_us, ..spec(self.fresh()) })
    }

    pub(super) fn offer_body(&self, task: u64, deadline_ms: u64) -> Body {
        let deadline_wall_us = self.cluster.wall_us + deadline_ms * 1_000;
        Body::OfferDeadline(OfferDeadline { task_id: self.pick(task).to_vec(), deadline_wall_us })
    }

    pub(super) fn answer_body(&self, task: u64, signal: bool) -> Body {
        if signal {
            return Body::SendSignal(SendSignal { tenant: "default".into(), name: "s".into(), value: b"1".to_vec() });
        }
        let (task_id, epoch) = (self.pick(task).to_vec(), self.holder(self.pick(task), false).0);
        Body::GiveInput(GiveInput { task_id, epoch, value: b"1".to_vec(), ..GiveInput::default() })
    }
}
