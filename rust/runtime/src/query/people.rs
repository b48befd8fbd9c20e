//! Reads a task's open questions and queued signals.

use codec::TaskId;
use codec::command::{Ask, SignalTask};
use codec::row::{self, AskedQuestion, Cf, Dialogue, OpenQuestion, StateRead, Status, StepRow, TaskRow, ValueKind, key};

use super::json::Object;
use super::{Result, task_row, task_value};

/// Base of the ids of questions asked with the `Suspend` command. Other questions are identified by the number of a step, which
/// such a question lacks. Its id is this base plus its epoch, which is higher than any step number.
const SUSPEND_ID_BASE: u64 = 1 << 32;

fn suspend_id(dialogue: &Dialogue) -> u64 {
    SUSPEND_ID_BASE + u64::from(dialogue.asked_epoch)
}

fn write(out: &mut Vec<u8>, id: Option<u64>, ask: &Ask, asked_wall_us: u64, change: &str) {
    let mut out = Object::new(out);
    if let Some(id) = id {
        out.number("id", id);
    }
    out.text("name", &ask.name);
    out.text_or_null("prompt", &ask.prompt);
    out.text_or_null("signal", &ask.signal);
    out.raw_or_null("schema", Some(ask.schema.as_slice()).filter(|schema| !schema.is_empty()));
    if !change.is_empty() {
        out.text("change", change);
    }
    out.time("asked_at", asked_wall_us);
    out.time("deadline", ask.deadline_wall_us);
    if let Some(otherwise) = &ask.otherwise {
        out.raw("otherwise", otherwise);
    }
    out.end();
}

/// Writes a question that one of a task's steps asked, as a JSON object.
pub(super) fn write_asked(out: &mut Vec<u8>, question: &AskedQuestion) {
    write(
        out,
        Some(question.id.into()),
        question.ask.as_ref().unwrap_or(&Ask::default()),
        question.asked_wall_us,
        &question.change,
    );
}

/// Returns an unanswered question that one of the task's steps asked, as a JSON object.
fn of_entry(rows: &dyn StateRead, id: TaskId, open: &OpenQuestion) -> Result<Vec<u8>> {
    let step = rows.get(Cf::Value, &key::step(id, open.number))?.map(|value| row::decode::<StepRow>(&value)).transpose()?;
    let mut out = Vec::new();
    write_asked(&mut out, &step.and_then(|step| step.question).unwrap_or_default());
    Ok(out)
}

/// Returns the question asked by `Suspend` as a JSON object, if the task is still waiting for the answer. The `waits_for` field
/// shows it without an id, to stay compatible with earlier releases.
fn of_suspend(rows: &dyn StateRead, id: TaskId, task: &TaskRow, dialogue: &Dialogue, with_id: bool) -> Result<Option<Vec<u8>>> {
    let Some(question) = dialogue.question.clone().filter(|_| task.status() == Status::InputRequired) else { return Ok(None) };
    let ask = Ask {
        name: question.name,
        prompt: question.prompt,
        signal: question.signal,
        schema: task_value(rows, id, ValueKind::Schema)?.unwrap_or_default(),
        deadline_wall_us: question.deadline_wall_us,
        otherwise: task_value(rows, id, ValueKind::Otherwise)?,
    };
    let mut out = Vec::new();
    write(&mut out, with_id.then(|| suspend_id(dialogue)), &ask, question.asked_wall_us, "");
    Ok(Some(out))
}

/// Writes a task's `waits_for`, `questions` and `signals_queued` fields, where they apply. Stops adding questions once they total
/// `bytes_max` bytes.
pub(super) fn dialogue(
    object: &mut Object<'_>,
    rows: &dyn StateRead,
    id: TaskId,
    task: &TaskRow,
    bytes_max: usize,
) -> Result<()> {
    let Some(dialogue) = &task.dialogue else { return Ok(()) };
    let mut questions = Vec::from_iter(of_suspend(rows, id, task, dialogue, true)?);
    let mut bytes = 0;
    for open in &dialogue.open {
        if bytes >= bytes_max {
            break;
        }
        let question = of_entry(rows, id, open)?;
        bytes += question.len();
        questions.push(question);
    }
    if let Some(first) = questions.first() {
        if task.status() == Status::InputRequired {
            let shown = dialogue.question_to_show().map(|open| of_entry(rows, id, open)).transpose()?;
            object.raw("waits_for", of_suspend(rows, id, task, dialogue, false)?.or(shown).as_ref().unwrap_or(first));
        }
        super::json::array(object.value("questions"), &questions, |out, question| out.extend_from_slice(question));
    }
    if !dialogue.queues.is_empty() {
        let mut out = Object::new(object.value("signals_queued"));
        dialogue.queues.iter().for_each(|queue| out.number(&queue.name, queue.sequences.len() as u64));
        out.end();
    }
    Ok(())
}

/// Returns the signal of each open wait, which may be empty, and whether the wait asks a person.
pub(super) fn waits(task: &TaskRow) -> impl Iterator<Item = (&str, bool)> {
    task.dialogue.iter().flat_map(|dialogue| {
        let suspend = dialogue.question.iter().map(|ask| (ask.signal.as_str(), ask.signal.is_empty() || !ask.prompt.is_empty()));
        suspend.chain(dialogue.open.iter().map(|open| (open.signal.as_str(), open.is_for_person())))
    })
}

pub(super) fn awaits_answer(task: &TaskRow) -> bool {
    waits(task).any(|(_, is_for_person)| is_for_person)
}

/// The action of the audit record that the HTTP layer proposes directly after a person's answer.
const ANSWER_ACTION: &str = "POST /tasks/{id}/input";

/// Writes `answered_by` if the command at `revision` was an answer whose author is known. Every command has its own revision,
/// even a rejected one, so the audit record at the next revision can only belong to this answer.
pub(super) fn answered_by(object: &mut Object<'_>, rows: &dyn StateRead, revision: u64) -> Result<()> {
    let name = key::shared(row::SharedKind::Audit, &key::audit(revision + 1));
    if let Some(audit) = super::get::<row::AuditRow>(rows, Cf::Key, &name)?.filter(|audit| audit.action == ANSWER_ACTION) {
        let mut out = Object::new(object.value("answered_by"));
        out.text_or_null("name", &audit.detail);
        out.text_or_null("token", &audit.by);
        if !audit.person.is_empty() {
            out.text("person", &audit.person);
        }
        out.end();
    }
    Ok(())
}

/// Writes `answered_by` for a question that is no longer open, if it got the task's most recent answer.
fn last_answerer(object: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow, named: Option<u64>) -> Result<()> {
    let Some(dialogue) = &task.dialogue else { return Ok(()) };
    let revision = match super::get::<StepRow>(rows, Cf::Value, &key::step(id, dialogue.answered_number))? {
        Some(step) => step.question.filter(|asked| named.is_none_or(|named| named == u64::from(asked.id))).map(|_| step.revision),
        None if named.is_some_and(|named| named != suspend_id(dialogue)) => None,
        None => task
            .timeline
            .iter()
            .rfind(|event| event.kind() == row::EventKind::TaskReady && event.reason == "input")
            .map(|event| event.revision),
    };
    revision.map_or(Ok(()), |revision| answered_by(object, rows, revision))
}

/// Returns a JSON object for the inbox, with a task's type, name, epoch and open questions. Returns `None` if the task is unknown
/// or has ended.
pub fn task_questions(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)?.filter(|task| !task.status().ended()) else { return Ok(None) };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.text("task_type", &task.task_type);
    object.text_or_null("name", &task.name);
    object.number("epoch", task.epoch.into());
    dialogue(&mut object, rows, id, &task, super::limits::PAGE_BYTES_MAX)?;
    object.end();
    Ok(Some(out))
}

/// Looks up the question that a client wants to answer. Returns a JSON object with the task's `epoch` and `status`, and with the
/// question in `waits_for`. Returns `None` if the task is unknown.
///
/// `named` is the question id given with the answer, if any. `waits_for` is absent if that question is not open. `first_epoch` is
/// present only for a question that was recorded as a step, and is the earliest epoch in which the client could have read it.
/// Such a question also comes with `questions_asked`, which counts the task's questions for a person.
pub fn task_question(rows: &dyn StateRead, id: TaskId, named: Option<u64>) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.number("epoch", task.epoch.into());
    object.text("status", task.status().name());
    if let Some(dialogue) = &task.dialogue {
        let suspend =
            of_suspend(rows, id, &task, dialogue, false)?.filter(|_| named.is_none_or(|named| named == suspend_id(dialogue)));
        let entry = named.map(u32::try_from).transpose().ok().and_then(|named| dialogue.open_question(named));
        if let Some(question) = suspend {
            object.raw("waits_for", &question);
        } else if let Some(open) = entry {
            object.raw("waits_for", &of_entry(rows, id, open)?);
            object.number("first_epoch", if open.id == dialogue.shown_id { dialogue.shown_epoch } else { task.epoch }.into());
            object.number("questions_asked", dialogue.questions_asked.into());
        } else {
            last_answerer(&mut object, rows, id, &task, named)?;
        }
    }
    object.end();
    Ok(Some(out))
}

pub(super) fn signal_task(object: &mut Object<'_>, c: &SignalTask) {
    object.id("task_id", &c.task_id);
    object.text("name", &c.name);
    object.number("value_bytes", c.value.len() as u64);
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::Question;
    use serde_json::json;

    #[test]
    fn a_question_is_shown_while_the_task_waits() {
        let mut rows = Rows::default();
        let question = Question { name: "pay".into(), prompt: "Pay?".into(), asked_wall_us: 1, ..Question::default() };
        let dialogue = Some(Dialogue { question: Some(question), ..Dialogue::default() });
        for (number, status) in [(1, Status::InputRequired), (2, Status::Ready)] {
            let task = TaskRow { epoch: 3, dialogue: dialogue.clone().map(Box::new), ..rows.plain_task(number, status) };
            rows.put_task(task_id(number), &task);
        }
        rows.put_value(task_id(1), ValueKind::Schema, b"{\"type\":\"boolean\"}");
        let shown = parsed(&task_question(&rows, task_id(1), None).expect("read").expect("known"));
        let waits_for = json!({
            "name": "pay", "prompt": "Pay?", "signal": null, "schema": {"type": "boolean"},
            "asked_at": "1970-01-01T00:00:00.000001Z", "deadline": null,
        });
        assert_eq!(shown, json!({"epoch": 3, "status": "input_required", "waits_for": waits_for}));
        assert_eq!(
            parsed(&task_question(&rows, task_id(2), None).expect("read").expect("known")),
            json!({"epoch": 3, "status": "ready"})
        );
        assert_eq!(task_question(&rows, task_id(9), None).expect("read"), None);
    }
}
