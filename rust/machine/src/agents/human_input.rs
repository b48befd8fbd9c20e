//! People in the loop: an attempt asks and ends, the answer makes its task ready again.
//!
//! What always holds: nothing is held for a task while it waits; its answers stay with it over all later attempts, so nobody
//! is asked twice; a question ends by one answer, by its own deadline, or with its task; a signal reaches every task that
//! waits for it when it comes or within [`SIGNAL_KEPT_US`] after.

use codec::command::{GiveInput, SendSignal, Suspend};
use codec::row::{Cf, EventKind, Heard, Question, SharedKind, SignalRow, Status, TaskError, ValueKind, key};
use codec::{Outcome, Refusal, TaskId};

use crate::admission::queue::signal_key;
use crate::core::apply_context::{ApplyContext, Step, refuse};
use crate::core::limits::{
    ANSWER_BYTES_MAX, ANSWERED_BYTES_MAX, ANSWERS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, SIGNAL_KEPT_US, SIGNALS_MAX, TOLD_MAX,
};
use crate::state::entities::{Entity, entity_name};
use crate::tasks::attempt_log::push_text;
use crate::tasks::attempts::AttemptRef;
use crate::tasks::task::status_of;

/// From this version on, a command that answers many tasks writes a bounded part of it and leaves the rest to the next.
const BOUNDED_ANSWERS_VERSION: u32 = 3;

/// Who answered, as the task's next attempt reads it.
#[derive(Clone, Copy)]
enum From {
    Input,
    Signal,
    /// The question's default, after its deadline.
    Otherwise,
}

impl From {
    fn name(self) -> &'static str {
        match self {
            Self::Input => "input",
            Self::Signal => "signal",
            Self::Otherwise => "otherwise",
        }
    }
}

impl Entity for SignalRow {
    fn due_us(&self) -> Option<u64> {
        Some(if self.waking { self.sent_cluster_us } else { self.sent_cluster_us.saturating_add(SIGNAL_KEPT_US) })
    }
}

impl ApplyContext<'_> {
    /// The attempt is over; its task waits for the answer.
    pub(crate) fn suspend(&mut self, command: &Suspend) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        if command.epoch > 0 && row.dialogue.as_ref().is_some_and(|dialogue| dialogue.asked_epoch == command.epoch) {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
        }
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running])?;
        self.check_question(id, command)?;
        if status_of(self.task(id)?) == Status::Assigned {
            self.mark_started(id)?;
            self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        }
        if let Some(checkpoint) = &command.checkpoint {
            self.save_checkpoint(id, checkpoint)?;
        }
        self.task(id)?.cost.clone_from(&command.cost);
        self.end_attempt(id, None, None, false)?;
        let asked_wall_us = self.state.wall_us;
        let row = self.task(id)?;
        row.epoch += 1;
        let dialogue = row.dialogue.get_or_insert_default();
        dialogue.asked_epoch = command.epoch;
        dialogue.question = Some(Question {
            name: command.name.clone(),
            prompt: command.prompt.clone(),
            signal: command.signal.clone(),
            deadline_wall_us: command.deadline_wall_us,
            asked_wall_us,
        });
        let reason = if command.signal.is_empty() { "input" } else { "signal" };
        self.transition(id, Status::InputRequired, EventKind::TaskSuspended, reason)?;
        if let Some(value) = self.earlier_signal(id, &command.signal)? {
            self.resume(id, &value, From::Signal)?;
        } else {
            let schema = Some(&command.schema).filter(|schema| !schema.is_empty());
            self.state.replace(Cf::Value, key::value(id, ValueKind::Schema, 0), schema.cloned())?;
            self.state.replace(Cf::Value, key::value(id, ValueKind::Otherwise, 0), command.otherwise.clone())?;
        }
        self.answer(id)
    }

    fn check_question(&mut self, id: TaskId, command: &Suspend) -> Step {
        for (field, name) in [("/name", &command.name), ("/signal", &command.signal)] {
            if name.len() > NAME_BYTES_MAX {
                return refuse(Refusal::Invalid, field, format!("at most {NAME_BYTES_MAX} bytes"));
            }
        }
        if command.prompt.len() > MESSAGE_BYTES_MAX {
            return refuse(Refusal::Invalid, "/prompt", format!("at most {MESSAGE_BYTES_MAX} bytes"));
        }
        if command.prompt.is_empty() && command.signal.is_empty() {
            return refuse(Refusal::Invalid, "/prompt", "a question needs a prompt, or a signal to wait for");
        }
        for (field, json) in [("/schema", Some(&command.schema)), ("/otherwise", command.otherwise.as_ref())] {
            if json.is_some_and(|json| json.len() > ANSWER_BYTES_MAX) {
                return refuse(Refusal::Invalid, field, format!("at most {ANSWER_BYTES_MAX} bytes"));
            }
        }
        let row = self.task(id)?;
        if row.join.is_some() {
            return self.refuse_task(id, Refusal::WrongState, "children that the attempt has added would be cancelled with it");
        }
        if !row.clone_of.is_empty() {
            return self.refuse_task(id, Refusal::WrongState, "a clone asks nothing: the attempt that it doubles does");
        }
        if row.dialogue.as_ref().is_some_and(|dialogue| dialogue.answers >= ANSWERS_MAX) {
            return self.refuse_task(id, Refusal::WrongState, format!("a task gets at most {ANSWERS_MAX} answers"));
        }
        Ok(())
    }

    /// What a person answers.
    pub(crate) fn give_input(&mut self, command: &GiveInput) -> Step<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        let status = status_of(row);
        if status != Status::InputRequired {
            return self.refuse_task(id, Refusal::WrongState, format!("the task waits for no input: it is {}", status.name()));
        }
        if row.epoch != command.epoch {
            return self.refuse_task(id, Refusal::StaleEpoch, "the task asks something else by now");
        }
        if command.value.is_empty() || command.value.len() > ANSWER_BYTES_MAX {
            return refuse(Refusal::Invalid, "", format!("an answer has 1 to {ANSWER_BYTES_MAX} bytes"));
        }
        self.resume(id, &command.value, From::Input)?;
        self.answer(id)
    }

    /// The question's deadline has passed without an answer.
    pub(crate) fn expire_question(&mut self, id: TaskId) -> Step {
        if let Some(otherwise) = self.state.view.get(Cf::Value, &key::value(id, ValueKind::Otherwise, 0))? {
            return self.resume(id, &otherwise, From::Otherwise);
        }
        let row = self.task(id)?;
        row.epoch += 1;
        let message = "nobody has answered by the deadline of the question".into();
        row.error = Some(TaskError { code: "input_timeout".into(), message, retryable: false }.into());
        self.end_task(id, Status::Failed, EventKind::TaskFailed, "input_timeout")
    }

    /// Ready again: the next attempt gets the answer with those before it.
    fn resume(&mut self, id: TaskId, value: &[u8], from: From) -> Step {
        let revision = self.state.revision;
        let dialogue = self.task(id)?.dialogue.get_or_insert_default();
        let question = dialogue.question.take().unwrap_or_default();
        dialogue.answers += 1;
        if !question.signal.is_empty() {
            dialogue.heard.retain(|heard| heard.signal != question.signal);
            dialogue.heard.push(Heard { signal: question.signal, revision });
        }
        let answers_key = key::value(id, ValueKind::Answers, 0);
        let answers = with_answer(self.state.view.get(Cf::Value, &answers_key)?, &question.name, from, value);
        self.answered_bytes += answers.len();
        self.state.replace(Cf::Value, answers_key, Some(answers))?;
        for kind in [ValueKind::Schema, ValueKind::Otherwise] {
            self.state.replace(Cf::Value, key::value(id, kind, 0), None)?;
        }
        self.make_ready(id, from.name())
    }

    pub(crate) fn send_signal(&mut self, command: &SendSignal) -> Step<Outcome> {
        let name = entity_name(&command.tenant, "/name", &command.name)?;
        if command.value.is_empty() || command.value.len() > ANSWER_BYTES_MAX {
            return refuse(Refusal::Invalid, "", format!("a signal's value has 1 to {ANSWER_BYTES_MAX} bytes"));
        }
        if self.state.entity::<SignalRow>(&name).is_none() && self.state.count_entities::<SignalRow>() >= SIGNALS_MAX {
            return refuse(Refusal::TooMany, "", format!("{SIGNALS_MAX} signals of the last day are kept"));
        }
        self.state.write_unlisted(SharedKind::SignalValue, &name, Some(command.value.clone()))?;
        let row = SignalRow { revision: self.state.revision, sent_cluster_us: self.state.cluster_us, waking: false };
        self.deliver_signal(&name, &row, &command.value)?;
        Ok(Outcome::accepted(self.state.revision))
    }

    /// A signal goes on to tasks that wait for it, or has been kept for long enough.
    pub(crate) fn expire_signal(&mut self, name: &[u8]) -> Step {
        let Some(row) = self.state.entity::<SignalRow>(name) else { return Ok(()) };
        if row.waking {
            let value = self.signal_value(name)?;
            return self.deliver_signal(name, &row, &value);
        }
        self.state.write_unlisted(SharedKind::SignalValue, name, None)?;
        self.state.delete::<SignalRow>(name.to_vec());
        Ok(())
    }

    /// Answers the tasks that wait for a signal, in order of their turns; what is left over follows with the next command.
    fn deliver_signal(&mut self, name: &[u8], row: &SignalRow, value: &[u8]) -> Step {
        let signal = signal_key(name);
        let mut next = self.next_waiting(&signal, None);
        for _ in 0..TOLD_MAX {
            let Some(turn) = next.filter(|_| !self.has_answered_enough()) else { break };
            if status_of(self.task(turn.3)?) == Status::InputRequired {
                self.resume(turn.3, value, From::Signal)?;
            }
            next = self.next_waiting(&signal, Some(turn));
        }
        self.state.upsert(name.to_vec(), SignalRow { waking: next.is_some(), ..row.clone() });
        Ok(())
    }

    /// Whether the next command has to go on with answers.
    pub(crate) fn has_answered_enough(&self) -> bool {
        self.answered_bytes >= ANSWERED_BYTES_MAX && self.machine.meta().machine_version >= BOUNDED_ANSWERS_VERSION
    }

    fn signal_value(&self, name: &[u8]) -> Step<Vec<u8>> {
        Ok(self.state.view.get(Cf::Key, &key::shared(SharedKind::SignalValue, name))?.unwrap_or_else(|| b"null".to_vec()))
    }

    /// The value of a signal that came before the task waited for it; none if the task has received that one already.
    fn earlier_signal(&mut self, id: TaskId, signal: &str) -> Step<Option<Vec<u8>>> {
        if signal.is_empty() {
            return Ok(None);
        }
        let row = self.task(id)?;
        let name = key::tenant_scoped(&row.tenant, signal);
        let heard = row.dialogue.iter().flat_map(|dialogue| &dialogue.heard).find(|heard| heard.signal == signal);
        let heard = heard.map_or(0, |heard| heard.revision);
        match self.state.entity::<SignalRow>(&name) {
            Some(row) if row.revision > heard => self.signal_value(&name).map(Some),
            _ => Ok(None),
        }
    }
}

/// The JSON array with one more answer.
fn with_answer(before: Option<Vec<u8>>, name: &str, from: From, value: &[u8]) -> Vec<u8> {
    let mut out = before.unwrap_or_else(|| b"[]".to_vec());
    out.pop();
    if out.len() > 1 {
        out.push(b',');
    }
    out.extend_from_slice(b"{\"name\":");
    push_text(name, &mut out);
    out.extend_from_slice(b",\"from\":");
    push_text(from.name(), &mut out);
    out.extend_from_slice(b",\"value\":");
    out.extend_from_slice(value);
    out.extend_from_slice(b"}]");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_a_json_array_in_order() {
        let one = with_answer(None, "say \"yes\"", From::Input, b"{\"a\":1}");
        let two = with_answer(Some(one), "", From::Signal, b"null");
        let read: serde_json::Value = serde_json::from_slice(&two).expect("JSON");
        let expected = r#"[{"name":"say \"yes\"","from":"input","value":{"a":1}},{"name":"","from":"signal","value":null}]"#;
        assert_eq!(read, serde_json::from_str::<serde_json::Value>(expected).expect("JSON"));
    }
}
