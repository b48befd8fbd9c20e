//! Parses scenario commands that the leader would propose: scheduling decisions, expiry and retention.

use codec::command::*;
use machine::RetentionCursor;

use super::{Scenario, Words};

impl Scenario {
    pub(crate) fn leader_command(&mut self, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // `assign TASK AGENT [TASK AGENT ...] [epoch=]` assigns tasks. `clone TASK AGENT` starts a second, speculative
            // attempt. `ahead TASK AGENT` prefetches a task for a busy agent. The option `direct=AGENT,... [alike]` also turns on
            // direct assignment.
            "assign" | "clone" | "ahead" => self.assign(words),
            // `direct AGENT ...` assigns future tasks of type `work` directly to these agents. With no agents, it turns that off.
            "direct" => Body::Assign(Assign { direct: self.direct(&words.plain[1..], false), ..Assign::default() }),
            // `revoke TASK [preempted|drained] [epoch= agent=]` takes a task back from its agent, as the scheduler would.
            "revoke" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                let reason = match (words.flag("preempted"), words.flag("drained")) {
                    (true, _) => RevokeReason::Preempted,
                    (_, true) => RevokeReason::Drained,
                    _ => RevokeReason::Rebalanced,
                };
                Body::Revoke(Revoke { items: vec![Revocation { task_id, epoch, agent_id, reason: reason as i32 }] })
            }
            // `forecast TASK ms= [graph=]` reports in how many milliseconds the scheduler expects the task and its graph to
            // finish.
            "forecast" => {
                let (task_id, epoch, _) = self.claim(words);
                let ends_in_ms = words.number("ms").unwrap_or(0);
                let graph_ends_in_ms = words.number("graph").unwrap_or(ends_in_ms);
                Body::Forecast(Forecast { tasks: vec![LateTask { task_id, epoch, ends_in_ms, graph_ends_in_ms }] })
            }
            // `lose AGENT` expires the agent's lease.
            "lose" => {
                let agent_epoch = self.cluster.machine.agent(words.at(1)).map_or(0, |a| a.row().agent_epoch);
                let agents = vec![ExpiredAgent { agent_id: words.at(1).into(), agent_epoch }];
                Body::Expire(Expire { agents, ..Expire::default() })
            }
            // `wait MS` advances the clock and applies the work that has become due.
            "wait" => {
                self.cluster.advance_ms(words.at(1).parse().expect("milliseconds"));
                let due = self.cluster.machine.due(self.cluster.cluster_us, self.cluster.wall_us, 100);
                due.map_or(Body::ClockAdvance(ClockAdvance {}), Body::Expire)
            }
            // `forget` runs retention with a limit of zero finished tasks.
            "forget" if words.plain.len() > 1 => Body::Retention(codec::command::Retention {
                task_ids: vec![self.task(words.at(1)).to_vec()],
                ..Default::default()
            }),
            "forget" => {
                let limits = codec::document::Retention { tasks_max: 0, ..Default::default() };
                let retention = self
                    .cluster
                    .machine
                    .retention(&self.cluster.rows, &limits, 100, &mut RetentionCursor::default())
                    .expect("readable");
                retention.map_or(Body::ClockAdvance(ClockAdvance {}), Body::Retention)
            }
            _ => return None,
        })
    }

    /// Builds a direct assignment of type `work` to `agents`. If `alike` is true, it also covers the tasks that are already
    /// waiting.
    pub(crate) fn direct(&self, agents: &[&str], alike: bool) -> Vec<DirectType> {
        let named = |agent: &&str| {
            let agent_epoch = self.cluster.machine.agent(agent).map_or(0, |a| a.row().agent_epoch);
            DirectAgent { agent_id: (*agent).into(), agent_epoch, ..DirectAgent::default() }
        };
        let alike_until_cluster_us = if alike { self.cluster.cluster_us.max(1) } else { 0 };
        vec![DirectType { task_type: "work".into(), agents: agents.iter().map(named).collect(), alike_until_cluster_us }]
    }

    pub(crate) fn assign(&mut self, words: &Words<'_>) -> Body {
        let (task_id, epoch, _) = self.claim(words);
        let mut items = vec![(task_id, epoch, words.at(2).to_owned())];
        for pair in words.plain[3..].chunks(2).filter(|pair| pair.len() == 2) {
            let task = self.task(pair[0]);
            items.push((task.to_vec(), self.cluster.row(task).unwrap_or_default().epoch, pair[1].to_owned()));
        }
        let assignment = |(task_id, epoch, agent_id): (Vec<u8>, u32, String)| {
            let agent_epoch = self.cluster.machine.agent(&agent_id).map_or(0, |a| a.row().agent_epoch);
            Assignment {
                task_id,
                epoch,
                agent_id,
                agent_epoch,
                terms: vec![],
                clone: words.at(0) == "clone",
                ahead: words.at(0) == "ahead",
                ..Assignment::default()
            }
        };
        let items = items.into_iter().map(assignment).collect();
        let direct =
            words.options.get("direct").map(|agents| self.direct(&agents.split(',').collect::<Vec<_>>(), words.flag("alike")));
        Body::Assign(Assign { items, direct: direct.unwrap_or_default() })
    }
}
