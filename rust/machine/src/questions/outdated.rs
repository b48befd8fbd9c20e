//! Keeps a person's answer from applying to data that has changed since they were asked (invariants.md: answer-fits-its-data).
//!
//! A rollback deletes an answer, unless the SDK has noted that it compares the approved value itself. The task then asks again,
//! and its questions say what has changed.

use codec::TaskId;
use codec::command::KeyRead;
use codec::row::{Cf, KeyRow, SharedKind, StepRow, TaskError, key};
use serde::Deserialize;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::TIMES_OUTDATED_MAX;
use crate::core::state_context::StateContext;

pub(crate) const INPUTS_CHANGED: &str = "The task has started again since an earlier question, because its inputs have changed.";
pub(crate) const DATA_CHANGED: &str = "The task's data has changed since an earlier question.";
/// Maximum size, in bytes, of a key's value that a question shows.
const SHOWN_BYTES_MAX: usize = 40;

#[derive(Default, Deserialize)]
struct Notes {
    #[serde(default)]
    matched: bool,
}

/// Returns whether the SDK uses the question's answer only while the value that it approves is unchanged.
pub(crate) fn is_matched(question: &StepRow) -> bool {
    serde_json::from_slice::<Notes>(&question.notes).unwrap_or_default().matched
}

/// Returns the value of a key if it is a number or a boolean. Any other value could be a secret.
fn shown(row: Option<KeyRow>) -> Option<String> {
    let text = String::from_utf8(row?.value).ok().filter(|text| text.len() <= SHOWN_BYTES_MAX)?;
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    (is_number || text == "true" || text == "false").then_some(text)
}

impl StateContext<'_> {
    fn describe_change(&self, tenant: &str, read: &KeyRead) -> ApplyResult<String> {
        let past = key::shared(SharedKind::KeyHistory, &key::key_history(tenant, &read.key, read.revision));
        let old = shown(self.view.decode(Cf::Key, &past)?);
        let new = shown(self.view.decode(Cf::Key, &key::tenant_scoped(tenant, &read.key))?);
        let values = match (old, new) {
            (Some(old), Some(new)) => format!(" from {old} to {new}"),
            (None, Some(new)) => format!(" to {new}"),
            (_, None) => String::new(),
        };
        Ok(format!("The key \"{:.100}\" has changed{values} since an earlier question.", read.key))
    }
}

impl ApplyContext<'_> {
    /// Makes the task's next questions show this sentence, if it has asked a person before.
    pub(crate) fn note_change(&mut self, id: TaskId, change: &str) -> ApplyResult {
        self.note_change_since(id, id, change)
    }

    /// Works like `note_change`, but for the earlier questions of `asker`, which is the original if the task is a fork.
    pub(crate) fn note_change_since(&mut self, id: TaskId, asker: TaskId, change: &str) -> ApplyResult {
        let has_asked = self.task(asker)?.dialogue.as_ref().is_some_and(|dialogue| dialogue.questions_asked > 0);
        if has_asked && self.state.asks_again_after_changes() {
            change.clone_into(&mut self.dialogue_of(id)?.change);
        }
        Ok(())
    }

    /// Records that the key of this read has changed. `has_lost_answer` is true if the rollback has deleted an answer.
    pub(crate) fn note_changed_key(&mut self, id: TaskId, read: &KeyRead, has_lost_answer: bool) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        if row.dialogue.is_none() || !state.asks_again_after_changes() {
            return Ok(());
        }
        let change = state.describe_change(&row.tenant, read)?;
        self.note_change(id, &change)?;
        self.dialogue_of(id)?.times_outdated += u32::from(has_lost_answer);
        Ok(())
    }

    /// Returns the error with which the task must fail, if it would otherwise ask a person yet again because of this key.
    pub(crate) fn error_of_endless_question(&mut self, id: TaskId, key: &str) -> ApplyResult<Option<TaskError>> {
        let times = self.task(id)?.dialogue.as_ref().map_or(0, |dialogue| dialogue.times_outdated);
        Ok((times >= TIMES_OUTDATED_MAX).then(|| {
            let message = format!(
                "An answer was discarded {times} times, because a key had changed since the question, most recently \
                 \"{key:.100}\". Retry the task when the key is stable, or pass the approved value to ctx.ask as match=."
            );
            TaskError { code: "stale_read".into(), message, retryable: false }
        }))
    }

    pub(crate) fn forget_changes(&mut self, id: TaskId) -> ApplyResult {
        if let Some(dialogue) = &mut self.task(id)?.dialogue {
            dialogue.change.clear();
            dialogue.times_outdated = 0;
        }
        Ok(())
    }
}
