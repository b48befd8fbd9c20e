//! Builds the commands that the leader proposes: scheduling decisions, expiry and retention.

use codec::TaskId;
use codec::command::*;
use machine::RetentionCursor;

use super::{History, agent_name};

impl History {
    pub(super) fn assign_body(&self, task: u64, agent: u8, stale: bool) -> Body {
        let task = self.pick(task);
        let epoch = self.holder(task, stale).0;
        let agent_epoch = self.cluster.machine.agent(&agent_name(agent)).map_or(0, |a| a.row().agent_epoch);
        let (task_id, agent_id, terms) = (task.to_vec(), agent_name(agent), vec![1, 2]);
        let item = Assignment { task_id, epoch, agent_id, agent_epoch, terms, ..Assignment::default() };
        Body::Assign(Assign { items: vec![item.clone(), Assignment { clone: true, ..item.clone() }, item], ..Assign::default() })
    }

    pub(super) fn ahead_body(&self, task: u64, agent: u8) -> Body {
        // Few generated tasks can be prefetched, so half of the operations look for one.
        let may_prefetch =
            |row: &codec::row::TaskRow| row.admitted && row.idempotent && !row.status().held() && !row.has_claims();
        let suitable = self.cluster.rows.tasks().find(|(_, row)| task.is_multiple_of(2) && may_prefetch(row));
        let (task, agent_id) = (suitable.map_or_else(|| self.pick(task), |(id, _)| id), agent_name(agent));
        let agent_epoch = self.cluster.machine.agent(&agent_id).map_or(0, |a| a.row().agent_epoch);
        let (task_id, epoch) = (task.to_vec(), self.holder(task, false).0);
        let item = Assignment { task_id, epoch, agent_id, agent_epoch, ahead: true, ..Assignment::default() };
        Body::Assign(Assign { items: vec![item], ..Assign::default() })
    }

    pub(super) fn direct_body(&self, task: u64, agent: u8, agents: u8) -> Body {
        let named = |agent: u8| {
            let agent_id = agent_name(agent);
            let agent_epoch = self.cluster.machine.agent(&agent_id).map_or(0, |a| a.row().agent_epoch);
            DirectAgent { agent_id, agent_epoch, ..DirectAgent::default() }
        };
        let (task, DirectAgent { agent_id, agent_epoch, .. }) = (self.pick(task), named(agent));
        let (task_id, epoch) = (task.to_vec(), self.holder(task, false).0);
        let item = Assignment { task_id, epoch, agent_id, agent_epoch, ..Assignment::default() };
        let agents = (0..agents).map(named).collect();
        let alike_until_cluster_us = self.cluster.cluster_us * u64::from(task.0[15] % 2);
        let direct = vec![DirectType { task_type: "work".into(), agents, alike_until_cluster_us }];
        Body::Assign(Assign { items: vec![item], direct })
    }

    pub(super) fn revoke_body(&self, task: u64) -> Body {
        let (epoch, agent_id) = self.holder(self.pick(task), false);
        let (task_id, reason) = (self.pick(task).to_vec(), task as i32 % 3);
        Body::Revoke(Revoke { items: vec![Revocation { task_id, epoch, agent_id, reason }] })
    }

    pub(super) fn forecast_body(&self, task: u64, ms: u64) -> Body {
        let (task_id, epoch) = (self.pick(task).to_vec(), self.holder(self.pick(task), false).0);
        Body::Forecast(Forecast { tasks: vec![LateTask { task_id, epoch, ends_in_ms: ms, graph_ends_in_ms: 2 * ms }] })
    }

    pub(super) fn lose_body(&self, agent: u8) -> Body {
        let agent_epoch = self.cluster.machine.agent(&agent_name(agent)).map_or(0, |a| a.row().agent_epoch);
        let agents = vec![ExpiredAgent { agent_id: agent_name(agent), agent_epoch }];
        Body::Expire(Expire { agents, ..Expire::default() })
    }

    pub(super) fn poison(&self, task: TaskId) -> Vec<Body> {
        let mut epoch = self.holder(task, false).0;
        let mut bodies = Vec::new();
        for (agent_id, agent) in self.cluster.machine.agents() {
            let (agent_id, agent_epoch) = (agent_id.to_string(), agent.row().agent_epoch);
            let item =
                Assignment { task_id: task.to_vec(), epoch, agent_id: agent_id.clone(), agent_epoch, ..Assignment::default() };
            bodies.push(Body::Assign(Assign { items: vec![item], ..Assign::default() }));
            bodies.push(Body::Expire(Expire { agents: vec![ExpiredAgent { agent_id, agent_epoch }], ..Expire::default() }));
            epoch += 2;
        }
        bodies
    }

    pub(super) fn wait_body(&mut self, ms: u64) -> Body {
        self.cluster.advance_ms(ms);
        let due = self.cluster.machine.due(self.cluster.cluster_us, self.cluster.wall_us, 100);
        due.map_or(Body::ClockAdvance(ClockAdvance {}), Body::Expire)
    }

    pub(super) fn forget_body(&self) -> Body {
        let limits = codec::document::Retention {
            tasks_max: 3,
            events_max: 20,
            keys_max: 1,
            agents_ms: 0,
            audits_max: 1,
            ..Default::default()
        };
        let retention =
            self.cluster.machine.retention(&self.cluster.rows, &limits, 50, &mut RetentionCursor::default()).expect("readable");
        retention.map_or(Body::ClockAdvance(ClockAdvance {}), Body::Retention)
    }
}
