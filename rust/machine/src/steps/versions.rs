//! Keeps a task with the versions of an agent's code that can continue it, through its requirement for [`VERSION_LABEL`].

use codec::command::{HandBack, Label};
use codec::row::{AgentRow, Status, TaskRow, VERSION_LABEL};
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{DURATION_MS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX};
use crate::tasks::attempts::cut;

/// An agent with this label keeps its tasks on its own version.
const PIN_LABEL: &str = "taskquorum.pin";
/// Maximum number of versions that a task excludes. The oldest exclusion is dropped first.
const EXCLUDED_MAX: usize = 16;

pub(crate) fn version_in(labels: &[Label]) -> &str {
    labels.iter().find(|label| label.key == VERSION_LABEL).map_or("", |label| &label.value)
}

/// Returns the task's requirement for its agent's version, or an empty string.
pub fn required_version(row: &TaskRow) -> &str {
    row.requirements.as_ref().map_or("", |needs| version_in(&needs.labels))
}

/// Removes the task's pin or hand-backs, which restores the client's own requirement.
pub(super) fn unbind_version(row: &mut TaskRow) {
    if let Some(requested) = row.requested_version.take() {
        set_requirement(row, Some(requested).filter(|value| !value.is_empty()));
    }
    if let Some(steps) = &mut row.steps {
        steps.handed_back = None;
    }
}

pub(super) fn forget_hand_backs(row: &mut TaskRow) {
    if row.steps.as_ref().is_some_and(|steps| steps.handed_back.is_some()) {
        unbind_version(row);
    }
}

fn require_version(row: &mut TaskRow, value: String) {
    unbind_version(row);
    row.requested_version = Some(required_version(row).into());
    set_requirement(row, Some(value));
}

fn set_requirement(row: &mut TaskRow, value: Option<String>) {
    let labels = &mut row.requirements.get_or_insert_default().labels;
    labels.retain(|label| label.key != VERSION_LABEL);
    if let Some(value) = value {
        labels.insert(labels.partition_point(|label| &*label.key < VERSION_LABEL), Label { key: VERSION_LABEL.into(), value });
    }
}

/// Returns a requirement that accepts the same versions as `required`, except for `version`.
fn without_version(required: &str, version: &str) -> String {
    if required.is_empty() || required.starts_with('!') {
        let earlier = required.strip_prefix('!').into_iter().flat_map(|list| list.split('|'));
        format!("!{}", [version].into_iter().chain(earlier).take(EXCLUDED_MAX).collect::<Vec<_>>().join("|"))
    } else {
        required.split('|').filter(|allowed| *allowed != version).collect::<Vec<_>>().join("|")
    }
}

/// Requires the agent's version, if the agent pins its tasks and handles this type. Other types belong to other programs.
pub(crate) fn pin(row: &mut TaskRow, agent: &AgentRow) {
    let (version, pins) =
        (version_in(&agent.labels), agent.labels.iter().any(|label| label.key == PIN_LABEL && label.value == "true"));
    if pins && !version.is_empty() && (agent.task_types.is_empty() || agent.task_types.contains(&row.task_type)) {
        require_version(row, version.into());
    }
}

impl ApplyContext<'_> {
    /// Notes that the task's current agent has recorded a step.
    pub(super) fn note_version(&mut self, id: TaskId) -> ApplyResult {
        if let Some(agent) = self.pin_to_agent(id)? {
            self.steps_of(id)?.version.clone_from(&agent.version);
        }
        Ok(())
    }

    /// Applies [`pin`] for the task's current agent, and returns that agent. Does nothing before machine version 11.
    pub(crate) fn pin_to_agent(&mut self, id: TaskId) -> ApplyResult<Option<std::sync::Arc<AgentRow>>> {
        if !self.state.keeps_constraints() {
            return Ok(None);
        }
        let agent_id = self.task(id)?.assigned_agent_id.clone();
        let agent = self.agents.row(&agent_id);
        pin(self.task(id)?, &agent);
        Ok(Some(agent))
    }

    pub(crate) fn warn_if_cleanup_was_handed_back(&mut self, id: TaskId) -> ApplyResult {
        let row = self.task(id)?;
        if row.status() == Status::Ready && row.steps.as_ref().is_some_and(|steps| steps.handed_back.is_some()) {
            let message = "The task was cancelled, but no agent that can replay it was free within the grace period. Check whether \
                           its steps need to be undone.";
            self.warn(id, "cleanup_skipped", message)?;
        }
        Ok(())
    }

    /// Excludes the version of an agent that cannot replay the task.
    pub(super) fn hand_back(&mut self, id: TaskId, agent_id: &str, reason: &HandBack) -> ApplyResult {
        let agent = self.agents.row(agent_id);
        let version = version_in(&agent.labels);
        if version.is_empty() || version.contains('|') {
            let detail =
                format!("only an agent with the label {VERSION_LABEL} can hand a task back. Register it with that label");
            return self.refuse_task(id, Refusal::WrongState, detail);
        }
        let row = self.task(id)?;
        require_version(row, without_version(required_version(row), version));
        let (code, message) = (cut(&reason.code, NAME_BYTES_MAX), cut(&reason.message, MESSAGE_BYTES_MAX));
        self.steps_of(id)?.handed_back =
            Some(HandBack { code, message, wait_ms: reason.wait_ms.clamp(1, DURATION_MS_MAX) }.into());
        Ok(())
    }
}
