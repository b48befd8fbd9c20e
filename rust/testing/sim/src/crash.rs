//! Simulates agents that die, tasks that crash every agent that runs them, and checkpoints that can arrive out of order.

use codec::TaskId;
use codec::command::{Body, Progress};

use crate::agent::AgentStep;
use crate::queue::Time;
use crate::world::{SimEvent, World};

/// Time between two checkpoints of an attempt.
const SAVE_US: Time = 40_000;

/// Returns whether the task crashes every agent that runs it. This depends only on the task's id, so it is the same on every
/// agent.
pub(crate) fn is_deadly(task: TaskId) -> bool {
    task.0[15].is_multiple_of(24)
}

impl World {
    /// Kills the agent's process without notice, and starts a new process with the same agent id.
    pub(crate) fn crash_agent(&mut self, agent: usize) {
        self.agents[agent].restart();
        if !self.agents[agent].is_gone {
            self.agent_starts(agent);
        }
    }

    /// Kills the agent's process for good. Half of the agents survive, so that every type of task can still run.
    pub(crate) fn kill_agent(&mut self, agent: usize) {
        let gone = self.agents.iter().filter(|one| one.is_gone).count();
        self.agents[agent].is_gone |= gone < self.agents.len() / 2;
        self.crash_agent(agent);
    }

    /// Saves a checkpoint. Sometimes it also resends the previous checkpoint, which then arrives late.
    pub(crate) fn save(&mut self, agent: usize, task: TaskId, epoch: u32, sequence: u64) {
        let this = &mut self.agents[agent];
        if !this.works_on(task, epoch) {
            return;
        }
        let (serial, late) = (this.serial, this.chance(3_000));
        let body = |sequence: u64| {
            let checkpoint = Some(sequence.to_string().into_bytes());
            let agent_id = self.agents[agent].id.clone();
            Body::Progress(Progress { task_id: task.to_vec(), epoch, agent_id, checkpoint, sequence, ..Progress::default() })
        };
        let (newer, older) = (body(sequence), (late && sequence > 1).then(|| body(sequence - 1)));
        self.propose_for_agent(agent, newer);
        if let Some(older) = older {
            self.propose_for_agent(agent, older);
        }
        if sequence < 4 {
            self.queue.push(
                self.now + SAVE_US,
                SimEvent::Agent { agent, serial, step: AgentStep::Save { task, epoch, sequence: sequence + 1 } },
            );
        }
    }
}
