//! Reads from the replicated state why a task is waiting or which agent it was assigned to. This is the part of `explain` that
//! any node can serve.

use codec::TaskId;
use codec::row::{StateRead, Status, TaskRow};

use super::budget::held_back;
use super::conflict::waits_for;
use super::document::pause_of;
use super::json::{self, Object};
use super::lock::waits_for_lock;
use super::people::{awaits_answer, waits};
use super::task::requirements;
use super::{Result, meta, task_row};

/// Maximum number of unfinished dependencies listed in one response. The count includes all of them.
const NAMED_MAX: usize = 20;

/// Returns a JSON object that explains why a task is waiting or which agent holds it, or `None` if the task is unknown.
pub fn placement(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.id("id", &id.0);
    object.text("task_type", &task.task_type);
    object.text("status", task.status().name());
    object.text("tenant", &task.tenant);
    object.signed("priority", task.priority);
    object.number("epoch", task.epoch.into());
    requirements(object.value("requirements"), task.requirements.as_ref());
    object.texts("excluded_agents", task.excluded_agents.iter().map(String::as_str));
    object.time("delayed_until", delayed_until_us(rows, &task)?);
    if task.memory.as_ref().is_some_and(|entries| entries.wait.is_some()) {
        object.boolean("awaits_memory", true);
    }
    if let Some(reason) = task.steps.as_ref().and_then(|steps| steps.handed_back.as_ref()) {
        object.text("handed_back", &reason.message);
    }
    let (open, count) = open_dependencies(rows, &task)?;
    object.number("dependencies_open", count);
    if task.run.is_some() && task.status() == Status::Blocked && task.open_dependencies == 0 {
        match task.session() {
            Some(session) => super::conversation::turn_ahead(&mut object, rows, &task.tenant, session)?,
            None => object.raw("awaits_earlier_run", b"true"),
        }
    }
    json::array(object.value("dependencies"), &open, |out, (id, task)| {
        let mut item = Object::new(out);
        item.id("task_id", &id.0);
        item.text_or_null("name", &task.name);
        item.text("status", task.status().name());
        item.end();
    });
    held_back(object.value("held_back"), rows, &task)?;
    super::reuse::explain(&mut object, rows, id, &task)?;
    object.raw_or_null("pause", pause_of(rows, id)?.as_deref());
    object.raw_or_null("waits_for", waits_for(rows, &task)?.or(waits_for_lock(rows, id, &task)?).as_deref());
    if task.status() == Status::InputRequired {
        object.boolean("awaits_answer", awaits_answer(&task));
        object.texts("awaited_signals", waits(&task).map(|(signal, _)| signal).filter(|name| !name.is_empty()).take(NAMED_MAX));
    }
    let holder = if task.finished_by.is_empty() { &task.assigned_agent_id } else { &task.finished_by };
    object.text_or_null("agent_id", holder);
    object.text_or_null("fetched_ahead_by", &task.ahead_agent_id);
    object.text_or_null("instead_of", &task.instead_of);
    json::array(object.value("score_terms"), &task.score_terms, |out, term| out.extend_from_slice(term.to_string().as_bytes()));
    object.end();
    Ok(Some(out))
}

/// Returns the wall time at which a delayed task becomes ready, or 0 for other tasks. Retry backoff is converted from cluster
/// time.
fn delayed_until_us(rows: &dyn StateRead, task: &TaskRow) -> Result<u64> {
    if task.status() != Status::Delayed {
        return Ok(0);
    }
    let now = meta(rows)?;
    let backoff = task.delayed_until_cluster_us.checked_sub(now.cluster_us).map_or(0, |left_us| now.wall_us + left_us);
    Ok(backoff.max(task.not_before_wall_us))
}

/// Returns the first few unfinished dependencies and their total number.
fn open_dependencies(rows: &dyn StateRead, task: &TaskRow) -> Result<(Vec<(TaskId, TaskRow)>, u64)> {
    let (mut open, mut count) = (Vec::new(), 0);
    if task.status() != Status::Blocked {
        return Ok((open, 0));
    }
    for id in task.dependencies.iter().filter_map(|id| TaskId::from_slice(id).ok()) {
        let Some(row) = task_row(rows, id)?.filter(|row| !row.status().ended()) else { continue };
        count += 1;
        if open.len() < NAMED_MAX {
            open.push((id, row));
        }
    }
    Ok((open, count))
}

#[cfg(test)]
mod tests {
    use codec::row::{Cf, MetaRow, encode};
    use serde_json::json;

    use super::super::testing::{Rows, parsed, task_id};
    use super::*;

    /// Task 3 depends on task 1 (running) and task 2 (completed). Task 4 is in a 5 s backoff. Task 5 ran on `a` instead of `b`.
    #[test]
    fn placement_shows_dependencies_delays_and_the_chosen_agent() {
        let mut rows = Rows::default();
        rows.put(Cf::Meta, Vec::new(), encode(&MetaRow { cluster_us: 1_000, wall_us: 10_000_000, ..MetaRow::default() }));
        rows.put_task(task_id(1), &rows.plain_task(1, Status::Running));
        rows.put_task(task_id(2), &rows.plain_task(2, Status::Completed));
        rows.child(9, 3, "c", Status::Blocked, &[1, 2]);
        let delayed = TaskRow { delayed_until_cluster_us: 5_001_000, ..rows.plain_task(4, Status::Delayed) };
        rows.put_task(task_id(4), &delayed);
        let done = TaskRow {
            finished_by: "a".into(),
            instead_of: "b".into(),
            score_terms: vec![-1, 2],
            ..rows.plain_task(5, Status::Completed)
        };
        rows.put_task(task_id(5), &done);
        let of = |number| parsed(&placement(&rows, task_id(number)).expect("read").expect("known"));
        let blocked = of(3);
        assert_eq!(blocked["dependencies"], json!([{"task_id": task_id(1).to_string(), "name": null, "status": "running"}]));
        assert_eq!(blocked["dependencies_open"], json!(1));
        assert_eq!(of(4)["delayed_until"], json!("1970-01-01T00:00:15.000000Z"));
        let ended = of(5);
        assert_eq!((&ended["agent_id"], &ended["instead_of"]), (&json!("a"), &json!("b")));
        assert_eq!((&ended["score_terms"], &ended["delayed_until"]), (&json!([-1, 2]), &json!(null)));
        assert_eq!(placement(&rows, task_id(8)).expect("read"), None);
    }
}
