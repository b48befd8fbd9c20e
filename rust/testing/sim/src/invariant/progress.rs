//! Checks that work gets done while disks are slow or stalled (invariants.md: work-outlasts-a-sick-node). Tasks keep completing,
//! agents keep their leases, and the leader does not change again and again. Only `Profile::Sick` is checked for this.

use codec::row::EventKind;

use super::replay::Executed;
use super::{Check, broken};
use crate::agent::Agent;
use crate::queue::Time;

/// What the cluster must achieve during one fault.
#[derive(Clone, Copy)]
pub struct Demands {
    /// The longest time without a completed task.
    pub gap_us: Time,
    /// The most new leaders.
    pub elections: u64,
    /// Whether every agent's own view of its lease must stay valid, so that it stops no attempt.
    pub keeps_leases: bool,
    /// The end of the fault.
    pub until: Time,
}

#[derive(Default)]
pub struct Progress {
    demands: Option<Demands>,
    elections_before: u64,
    completed_at: Time,
    /// An agent that the fault itself has restarted. The cluster may lose it.
    pub restarted: Option<String>,
}

impl Progress {
    pub fn demand(&mut self, demands: Demands, elections: u64, now: Time) {
        self.demands = Some(demands);
        self.elections_before = elections;
        self.completed_at = now;
    }

    pub fn command(&mut self, executed: &Executed, now: Time) -> Check {
        for event in executed.events.iter().filter(|_| self.demands.is_some()) {
            let is_restarted = self.restarted.as_ref().is_some_and(|id| id.as_bytes() == event.id);
            match EventKind::try_from(event.kind) {
                Ok(EventKind::TaskCompleted) => self.completed_at = now,
                Ok(EventKind::AgentLost) if !is_restarted => {
                    let text = format!("{} was lost although it sent its heartbeats", String::from_utf8_lossy(&event.id));
                    return broken("a working agent keeps its lease", text);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Call this at short intervals.
    pub fn look(&self, agents: &[Agent], elections: u64, now: Time) -> Check {
        let Some(demands) = self.demands.filter(|demands| now < demands.until) else { return Ok(()) };
        if now - self.completed_at > demands.gap_us {
            return broken(
                "tasks keep completing",
                format!("no task has completed for {} ms", (now - self.completed_at) / 1_000),
            );
        }
        if elections - self.elections_before > demands.elections {
            let text = format!("one fault has caused {} changes of leader", elections - self.elections_before);
            return broken("leadership does not circle", text);
        }
        match agents.iter().find(|agent| demands.keeps_leases && now > agent.fence_at()) {
            Some(agent) => broken("a working agent keeps its lease", format!("{} had to stop its attempts", agent.id)),
            None => Ok(()),
        }
    }
}
