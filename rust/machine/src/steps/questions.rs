//! Recorded steps in which a task waits for a person's answer or for a signal. Both kinds are called questions here.
//!
//! A question is open from the command that records it until it is answered or cancelled, or the task's function ends. The task's
//! status does not matter in between. An answer is stored in the step of the question whose id it names, and a task never reuses
//! a question id
//! (invariants.md: answer-reaches-its-question).

use codec::command::{Ask, GiveInput, StepState};
use codec::row::{AskedQuestion, EventKind, OpenQuestion, Status, StepIndexRow, StepRow};
use codec::{Message, Outcome, Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, broken, refuse};
use crate::core::limits::OPEN_QUESTIONS_MAX;
use crate::questions::human_input::{From, check_answer, check_ask, input_timeout};
use crate::steps::record::Deferred;
use crate::steps::rows::{ROW_OVERHEAD_BYTES, in_state};
use crate::steps::suspension::awaits_answers;

/// `ctx.close_signal` is recorded as a wait for this reserved signal. The wait's `name` holds the signal to close.
pub(super) const CLOSE_SIGNAL: &str = "taskquorum.close";

impl ApplyContext<'_> {
    /// Validates a new question and adds it to the task's open questions, under the number of the step that is about to be
    /// recorded. `at` is the step's JSON pointer within the request.
    pub(super) fn open_question(
        &mut self,
        id: TaskId,
        ask: Option<&Ask>,
        deferred: &mut Deferred,
        at: &str,
    ) -> ApplyResult<AskedQuestion> {
        let at = format!("{at}/question");
        let Some(ask) = ask else { return refuse(Refusal::Invalid, at, "a record with the status asked needs a question") };
        check_ask(ask, &at)?;
        let number = self.next_number(id)?;
        let is_for_person = !ask.prompt.is_empty() && self.state.keeps_constraints();
        let dialogue = self.dialogue_of(id)?;
        dialogue.questions_asked = dialogue.questions_asked.saturating_add(is_for_person.into());
        dialogue.closed_signals.retain(|closed| *closed != ask.signal);
        let change = if is_for_person { dialogue.change.clone() } else { String::new() };
        let open = &mut dialogue.open;
        if open.len() >= OPEN_QUESTIONS_MAX {
            let detail = format!(
                "a task has at most {OPEN_QUESTIONS_MAX} open questions and signal waits: await some before you ask more"
            );
            return self.refuse_task(id, Refusal::TooManySteps, detail);
        }
        open.push(OpenQuestion {
            id: number,
            number,
            signal: ask.signal.clone(),
            deadline_wall_us: ask.deadline_wall_us,
            has_prompt: is_for_person && !ask.signal.is_empty(),
        });
        if !ask.signal.is_empty() {
            deferred.signals.insert(ask.signal.clone());
        }
        self.state.signals.push(crate::Signal::Asked { task: id });
        self.emit_event(id, EventKind::TaskProgressed)?;
        Ok(AskedQuestion {
            id: number,
            ask: Some(ask.clone()),
            asked_wall_us: self.state.wall_us,
            change,
            ..AskedQuestion::default()
        })
    }

    /// Updates the task's list of open questions when a question's step is renumbered or deleted. `to` is the step's new number,
    /// or `None` if the question is no longer open.
    pub(super) fn move_question(&mut self, id: TaskId, from: StepIndexRow, to: Option<u32>) -> ApplyResult {
        if from.state() != StepState::Asked {
            return Ok(());
        }
        let open = &mut self.dialogue_of(id)?.open;
        match (open.iter().position(|question| question.number == from.number), to) {
            (Some(at), Some(number)) => open[at].number = number,
            (Some(at), None) => drop(open.remove(at)),
            (None, _) => {}
        }
        Ok(())
    }

    /// Suspends a task that has open questions. Clients see one of them in the task's `waits_for` field.
    pub(super) fn show_oldest_question(&mut self, id: TaskId) -> ApplyResult {
        let epoch = self.task(id)?.epoch;
        let dialogue = self.dialogue_of(id)?;
        let shown = if dialogue.questions_asked > 0 { dialogue.question_to_show() } else { dialogue.open.first() };
        let Some(oldest) = shown else {
            return broken(format!("task {id} waits for an answer without a question"));
        };
        let reason = if oldest.signal.is_empty() { "input" } else { "signal" };
        if dialogue.shown_id != oldest.id {
            (dialogue.shown_id, dialogue.shown_epoch) = (oldest.id, epoch);
        }
        self.transition(id, Status::InputRequired, EventKind::TaskSuspended, reason)
    }

    /// Applies a person's answer to the question whose id the command names.
    pub(crate) fn answer_by_id(&mut self, id: TaskId, command: &GiveInput) -> ApplyResult<Outcome> {
        check_answer("an answer", &command.value)?;
        let dialogue = self.dialogue_of(id)?;
        let named = (!mutant::active("answer-to-oldest-question")).then_some(command.question);
        let Some(number) = dialogue.open.iter().find(|open| named.is_none_or(|id| open.id == id)).map(|open| open.number) else {
            let detail = format!(
                "the task has no open question {}: it was answered or withdrawn, so read the task again",
                command.question
            );
            return self.refuse_task(id, Refusal::WrongState, detail);
        };
        if command.is_unnamed && dialogue.shown_id == 0 {
            // The answer named no question id, so remember which question it was applied to. If the same answer is sent again, it
            // is then rejected instead of being applied to the next question, which nobody has seen yet.
            dialogue.shown_id = command.question;
        }
        if command.is_unnamed && dialogue.questions_asked > 0 {
            dialogue.shown_id = command.question;
            if dialogue.questions_asked > 1 {
                let message = "An answer without a question id was accepted, although the task has asked several questions, so it \
                               may have been meant for another one. Send the question's id with each answer.";
                self.warn(id, "answer_without_id", message)?;
            }
        }
        self.answer_question(id, number, &command.value, From::Input, 0)?;
        if self.state.asks_again_after_changes() {
            self.resolve_stale_answer(id)?;
        }
        self.answer(id)
    }

    /// Delivers a signal to the task's oldest wait for it. `sequence` is the signal's number in the task's own queue, or 0 if the
    /// signal was broadcast to the whole tenant.
    pub(crate) fn answer_signal_wait(&mut self, id: TaskId, signal: &str, value: &[u8], sequence: u64) -> ApplyResult {
        match self.dialogue_of(id)?.open.iter().find(|open| open.signal == signal).map(|open| open.number) {
            Some(number) => self.answer_question(id, number, value, From::Signal, sequence),
            None => broken(format!("task {id} gets the signal {signal} without waiting for it")),
        }
    }

    /// Answers the waits for [`CLOSE_SIGNAL`]. Each names a signal, which the task stops accepting if none is queued.
    pub(super) fn close_signals(&mut self, id: TaskId) -> ApplyResult {
        while let Some(number) =
            self.dialogue_of(id)?.open.iter().find(|open| open.signal == CLOSE_SIGNAL).map(|open| open.number)
        {
            let name = self.step_row(id, number)?.question.and_then(|question| question.ask).unwrap_or_default().name;
            let dialogue = self.dialogue_of(id)?;
            let is_empty = dialogue.queues.iter().all(|queue| queue.name != name);
            if is_empty && !dialogue.closed_signals.contains(&name) {
                if dialogue.closed_signals.len() >= OPEN_QUESTIONS_MAX {
                    return self.refuse_task(
                        id,
                        Refusal::TooManySteps,
                        format!("a task closes at most {OPEN_QUESTIONS_MAX} signals"),
                    );
                }
                dialogue.closed_signals.push(name);
            }
            self.answer_question(id, number, is_empty.to_string().as_bytes(), From::Signal, 0)?;
        }
        Ok(())
    }

    /// Puts the signal that a deleted step had received back in the task's queue.
    pub(super) fn return_signal(&mut self, id: TaskId, row: &StepRow) -> ApplyResult {
        let Some(AskedQuestion { ask: Some(ask), signal_sequence, signal_returned: false, took_broadcast, .. }) =
            row.question.as_deref()
        else {
            return Ok(());
        };
        if !self.state.keeps_constraints() || row.state() != StepState::Completed || ask.signal.is_empty() {
            return Ok(());
        }
        let dialogue = self.dialogue_of(id)?;
        if ask.signal == CLOSE_SIGNAL {
            dialogue.closed_signals.retain(|closed| *closed != ask.name);
            return Ok(());
        }
        let sequence = match *signal_sequence {
            0 if *took_broadcast && row.cancelled_after.is_none() => dialogue.last_sequence + 1,
            // A person's answer and a default answer belong to one question. In the queue, they could reach another.
            0 => return Ok(()),
            sequence => sequence,
        };
        dialogue.last_sequence = dialogue.last_sequence.max(sequence);
        self.queue_signal(id, &ask.signal, sequence, row.result.clone())
    }

    /// Handles questions whose deadline has passed, earliest first. Each gets its default answer, or fails the task if it has
    /// none.
    pub(crate) fn expire_open_questions(&mut self, id: TaskId) -> ApplyResult {
        let passed = 1..=self.state.leader_wall_us;
        let open = self.dialogue_of(id)?.open.iter().filter(|open| passed.contains(&open.deadline_wall_us));
        let mut due: Vec<(u64, u32)> = open.map(|open| (open.deadline_wall_us, open.number)).collect();
        due.sort_unstable();
        for (_, number) in due {
            // Waking the task may have ended it, for example because its budget is exhausted.
            if self.has_answered_enough() || self.task(id)?.status().ended() {
                break;
            }
            match self.step_row(id, number)?.question.and_then(|question| question.ask?.otherwise) {
                Some(otherwise) => self.answer_question(id, number, &otherwise, From::Otherwise, 0)?,
                None => return self.fail_in_any_status(id, input_timeout(&self.state)),
            }
        }
        Ok(())
    }

    /// Stores an answer as the result of the step with this number, and wakes the task if it is suspended. The answer is stored
    /// even if that exceeds the size limit on the task's steps. The excess is small, because the number of open questions is
    /// limited.
    fn answer_question(&mut self, id: TaskId, number: u32, value: &[u8], from: From, sequence: u64) -> ApplyResult {
        let asked = self.step_row(id, number)?;
        let before = asked.index(number);
        let mut row = StepRow { result: value.to_vec(), ..in_state(asked, StepState::Completed) };
        row.arrived_cluster_us = self.note_arrival(id)?;
        if let Some(question) = &mut row.question {
            question.signal_sequence = sequence;
            question.took_broadcast = matches!(from, From::Signal) && sequence == 0 && self.state.keeps_constraints();
            question.timed_out = matches!(from, From::Otherwise) && self.state.marks_timeouts();
        }
        self.effort.add_answer(row.encoded_len() + ROW_OVERHEAD_BYTES as usize);
        self.dialogue_of(id)?.answered_number = self.next_number(id)?;
        self.put_step(id, Some(before), row)?;
        if awaits_answers(self.task(id)?) {
            self.make_ready(id, from.name())
        } else {
            self.emit_event(id, EventKind::TaskProgressed)
        }
    }
}
