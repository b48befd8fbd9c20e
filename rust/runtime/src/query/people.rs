//! What a task waits for, as people and the edge read it.

use codec::TaskId;
use codec::row::{StateRead, Status, TaskRow, ValueKind};

use super::json::Object;
use super::{Result, task_row, task_value};

/// Writes the question of a task that waits for an answer; nothing for any other.
pub(super) fn question(object: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<()> {
    if task.status() != Status::InputRequired {
        return Ok(());
    }
    let Some(question) = task.dialogue.as_ref().and_then(|dialogue| dialogue.question.as_ref()) else { return Ok(()) };
    let (schema, otherwise) = (task_value(rows, id, ValueKind::Schema)?, task_value(rows, id, ValueKind::Otherwise)?);
    let mut out = Object::new(object.value("waits_for"));
    out.text("name", &question.name);
    out.text_or_null("prompt", &question.prompt);
    out.text_or_null("signal", &question.signal);
    out.raw_or_null("schema", schema.as_deref());
    out.time("asked_at", question.asked_wall_us);
    out.time("deadline", question.deadline_wall_us);
    if let Some(otherwise) = otherwise {
        out.raw("otherwise", &otherwise);
    }
    out.end();
    Ok(())
}

/// `{"epoch","waits_for"?}` of a task; `None` if it is unknown.
pub fn task_question(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.number("epoch", task.epoch.into());
    question(&mut object, rows, id, &task)?;
    object.end();
    Ok(Some(out))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use codec::row::{Dialogue, Question};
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
        let shown = parsed(&task_question(&rows, task_id(1)).expect("read").expect("known"));
        let waits_for = json!({
            "name": "pay", "prompt": "Pay?", "signal": null, "schema": {"type": "boolean"},
            "asked_at": "1970-01-01T00:00:00.000001Z", "deadline": null,
        });
        assert_eq!(shown, json!({"epoch": 3, "waits_for": waits_for}));
        assert_eq!(parsed(&task_question(&rows, task_id(2)).expect("read").expect("known")), json!({"epoch": 3}));
        assert_eq!(task_question(&rows, task_id(9)).expect("read"), None);
    }
}
