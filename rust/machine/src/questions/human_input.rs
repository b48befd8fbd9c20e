//! Questions that a task asks a person through the `Suspend` command, which is used by agents that do not record steps. Asking
//! ends the attempt, and the answer makes the task ready again.
//!
//! A waiting task occupies no agent. Its answers are kept for all later attempts, so nobody is asked twice. A question ends when
//! it is answered, when its deadline passes, or when its task ends. Questions that are recorded among a task's steps are handled
//! in [`crate::steps`], which uses the same validation and the same sources of answers.

use codec::command::{Ask, GiveInput, Suspend};
use codec::row::{Cf, Dialogue, Disqualification, EventKind, Heard, Question, Status, TaskError, ValueKind, key};
use codec::{Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, refuse};
use crate::core::limits::{ANSWER_BYTES_MAX, ANSWERED_BYTES_MAX, ANSWERS_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::tasks::attempt_log::push_text;
use crate::tasks::attempts::AttemptRef;
use crate::tasks::task::status_of;

/// First machine version in which one command stores only a limited amount of answers to tasks' questions. The remaining answers
/// are stored by the next command.
const BOUNDED_ANSWERS_VERSION: u32 = 3;

/// The source of an answer, as reported to the task's next attempt.
#[derive(Clone, Copy)]
pub(crate) enum From {
    Input,
    Signal,
    /// The question's default answer, used because its deadline passed.
    Otherwise,
}

impl From {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Input => "input",
            Self::Signal => "signal",
            Self::Otherwise => "otherwise",
        }
    }
}

/// Rejects a malformed question. `at` is the question's JSON pointer within the request.
pub(crate) fn check_ask(ask: &Ask, at: &str) -> ApplyResult {
    for (field, name) in [("name", &ask.name), ("signal", &ask.signal)] {
        if name.len() > NAME_BYTES_MAX {
            return refuse(Refusal::Invalid, format!("{at}/{field}"), format!("at most {NAME_BYTES_MAX} bytes"));
        }
    }
    if ask.prompt.len() > MESSAGE_BYTES_MAX {
        return refuse(Refusal::Invalid, format!("{at}/prompt"), format!("at most {MESSAGE_BYTES_MAX} bytes"));
    }
    if ask.prompt.is_empty() && ask.signal.is_empty() {
        return refuse(Refusal::Invalid, format!("{at}/prompt"), "a question needs a prompt, or a signal to wait for");
    }
    for (field, json) in [("schema", Some(&ask.schema)), ("otherwise", ask.otherwise.as_ref())] {
        if json.is_some_and(|json| json.len() > ANSWER_BYTES_MAX) {
            return refuse(Refusal::Invalid, format!("{at}/{field}"), format!("at most {ANSWER_BYTES_MAX} bytes"));
        }
    }
    Ok(())
}

/// Rejects an answer or signal value that is empty or too large. `what` names the value in the error message.
pub(crate) fn check_answer(what: &str, value: &[u8]) -> ApplyResult {
    if value.is_empty() || value.len() > ANSWER_BYTES_MAX {
        return refuse(Refusal::Invalid, "", format!("{what} has 1 to {ANSWER_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Returns the error for a task whose question was not answered by its deadline.
pub(crate) fn input_timeout(state: &StateContext<'_>) -> TaskError {
    let message = state.reworded(
        "nobody has answered by the deadline of the question",
        "the task's question was not answered before its deadline. Retry the task, or give the question a default answer",
    );
    TaskError { code: "input_timeout".into(), message: message.into(), retryable: false }
}

impl ApplyContext<'_> {
    /// Returns the task's question and signal state for modification, and updates the task's revision.
    pub(crate) fn dialogue_of(&mut self, id: TaskId) -> ApplyResult<&mut Dialogue> {
        let revision = self.state.revision;
        let row = self.task(id)?;
        row.revision = revision;
        Ok(row.dialogue.get_or_insert_default())
    }

    /// Returns the unanswered question with which a `Suspend` command ended the task's last attempt, if there is one.
    pub(super) fn suspending_question(&mut self, id: TaskId) -> ApplyResult<Option<&Question>> {
        Ok(self.task(id)?.dialogue.as_ref().and_then(|dialogue| dialogue.question.as_ref()))
    }

    /// Ends the attempt and makes the task wait for the answer to a question.
    pub(crate) fn suspend(&mut self, command: &Suspend) -> ApplyResult<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        if command.epoch > 0 && row.dialogue.as_ref().is_some_and(|dialogue| dialogue.asked_epoch == command.epoch) {
            return Ok(Outcome { replayed: true, ..self.answer(id)? });
        }
        let claim = AttemptRef { task_id: &command.task_id, epoch: command.epoch, agent_id: &command.agent_id };
        let id = self.check_attempt(claim, &[Status::Assigned, Status::Running])?;
        self.check_question(id, command)?;
        self.disqualify(id, Disqualification::Question)?;
        if status_of(self.task(id)?) == Status::Assigned {
            self.mark_started(id)?;
            self.transition(id, Status::Running, EventKind::TaskStarted, "")?;
        }
        if let Some(checkpoint) = &command.checkpoint {
            self.save_checkpoint(id, checkpoint)?;
        }
        self.task(id)?.cost.clone_from(&command.cost);
        self.measure_cost(id, &command.cost)?;
        self.hold_across_wait(id)?;
        self.suspend_attempt(id)?;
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
        if !command.signal.is_empty() {
            self.match_signals(id, &command.signal)?;
        }
        if self.suspending_question(id)?.is_some() {
            let schema = Some(&command.schema).filter(|schema| !schema.is_empty());
            self.state.replace(Cf::Value, key::value(id, ValueKind::Schema, 0), schema.cloned())?;
            self.state.replace(Cf::Value, key::value(id, ValueKind::Otherwise, 0), command.otherwise.clone())?;
        }
        self.answer(id)
    }

    fn check_question(&mut self, id: TaskId, command: &Suspend) -> ApplyResult {
        let Suspend { name, prompt, signal, schema, deadline_wall_us, otherwise, .. } = command.clone();
        check_ask(&Ask { name, prompt, signal, schema, deadline_wall_us, otherwise }, "")?;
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

    /// Applies a person's answer to a task's question.
    pub(crate) fn give_input(&mut self, command: &GiveInput) -> ApplyResult<Outcome> {
        let (id, row) = self.named_task(&command.task_id)?;
        if command.question > 0 {
            return self.answer_by_id(id, command);
        }
        let status = status_of(row);
        if status != Status::InputRequired {
            return self.refuse_task(id, Refusal::WrongState, format!("the task waits for no input: it is {}", status.name()));
        }
        if row.epoch != command.epoch || self.suspending_question(id)?.is_none() {
            return self.refuse_task(id, Refusal::StaleEpoch, "the task asks something else by now");
        }
        check_answer("an answer", &command.value)?;
        self.resume(id, &command.value, From::Input)?;
        self.answer(id)
    }

    /// Handles the task's questions whose deadline has passed without an answer.
    pub(crate) fn expire_questions(&mut self, id: TaskId) -> ApplyResult {
        let wall_us = self.state.leader_wall_us;
        if self.suspending_question(id)?.is_none_or(|question| !(1..=wall_us).contains(&question.deadline_wall_us)) {
            return self.expire_open_questions(id);
        }
        if let Some(otherwise) = self.state.view.get(Cf::Value, &key::value(id, ValueKind::Otherwise, 0))? {
            return self.resume(id, &otherwise, From::Otherwise);
        }
        let error = input_timeout(&self.state);
        let row = self.task(id)?;
        row.epoch += 1;
        row.error = Some(error.into());
        self.end_task(id, Status::Failed, EventKind::TaskFailed, "input_timeout")
    }

    /// Stores an answer and makes the task ready again. The next attempt receives this answer along with all earlier ones.
    pub(super) fn resume(&mut self, id: TaskId, value: &[u8], from: From) -> ApplyResult {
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
        self.effort.add_answer(answers.len());
        self.state.replace(Cf::Value, answers_key, Some(answers))?;
        for kind in [ValueKind::Schema, ValueKind::Otherwise] {
            self.state.replace(Cf::Value, key::value(id, kind, 0), None)?;
        }
        self.make_ready(id, from.name())
    }

    /// Returns true if this command has already stored `ANSWERED_BYTES_MAX` bytes of answers to tasks' questions. The remaining
    /// questions must then be handled by the next command.
    pub(crate) fn has_answered_enough(&self) -> bool {
        self.effort.answered_bytes() >= ANSWERED_BYTES_MAX && self.machine.meta().machine_version >= BOUNDED_ANSWERS_VERSION
    }
}

/// Appends an answer to a JSON array of answers.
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
