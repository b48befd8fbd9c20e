//! Reads a task's steps, and renders the commands that change them.

use codec::TaskId;
use codec::command::{self, StepId, StepState};
use codec::row::{self, Cf, ReadState, StateRead, Status, StepRow, TaskRow, TrackedRead, ValueKind, key};

use super::commands::attempt;
use super::json::{self, Object};
use super::result::assembled;
use super::task::amounts;
use super::{Result, limits, meta, people, task_row, task_value};

/// Returns one page of a task's recorded steps (its journal), or `None` if the task is unknown. The page holds as many steps with
/// numbers above `after` as fit, plus the metadata that an agent needs to replay them.
pub fn task_steps(rows: &dyn StateRead, id: TaskId, after: u32) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let (mut found, mut bytes, mut has_more) = (Vec::new(), 0, false);
    rows.scan(Cf::Value, &key::value(id, ValueKind::Step, 0), &key::step(id, after.saturating_add(1)), &mut |key, value| {
        has_more = bytes >= limits::PAGE_BYTES_MAX;
        if !has_more {
            bytes += value.len();
            found.push((key.last_chunk().map_or(0, |number| u32::from_be_bytes(*number)), row::decode::<StepRow>(value)));
        }
        !has_more
    })?;
    let (mut items, mut last) = (vec![b'['], after);
    for (number, step) in found {
        // Check the size again, because child results are added here and make an item larger than its row.
        if items.len() >= 2 * limits::PAGE_BYTES_MAX {
            has_more = true;
            break;
        }
        let step = step?;
        if is_shown(&step) {
            items.extend((items.len() > 1).then_some(b','));
            write(&mut items, rows, number, &step)?;
        }
        last = number;
    }
    items.push(b']');
    let steps = task.steps.clone().unwrap_or_default();
    let mut out = Vec::with_capacity(items.len() + 128);
    let mut object = Object::new(&mut out);
    object.number("generation", steps.generation.into());
    object.number("submit_revision", task.submit_revision);
    object.number("calls_ended", steps.calls_ended);
    object.number("cluster_us", meta(rows)?.cluster_us);
    object.number("last_number", steps.last_number.into());
    object.number("last_sequence", if steps.record_epoch == task.epoch { steps.record_sequence } else { 0 });
    object.raw("notes", task_value(rows, id, ValueKind::Notes)?.as_deref().unwrap_or(b"{}"));
    object.number("failures", task.failures.into());
    object.number("max_attempts", machine::max_attempts_of(&task).into());
    object.number("data_version", steps.data_version.into());
    if let Some(number) = steps.rewound_after {
        object.number("rewound_after", number.into());
    }
    if meta(rows)?.machine_version >= machine::CONSTRAINTS_VERSION {
        object.text("version", &steps.version);
    }
    if !steps.own_writes.is_empty() {
        let mut written = Object::new(object.value("written_revisions"));
        steps.own_writes.iter().for_each(|own| written.number(&own.key, own.after));
        written.end();
    }
    if !steps.reads.is_empty() {
        tracked_reads(object.value("reads"), &steps.reads);
        object.number("stale_rollbacks", steps.stale_rollbacks.into());
    }
    super::task::warnings(&mut object, rows, id, &task)?;
    let queue = task
        .dialogue
        .iter()
        .flat_map(|dialogue| &dialogue.queues)
        .find(|queue| queue.name == codec::command::Replacement::SIGNAL);
    if let Some(sequence) = queue.and_then(|queue| queue.sequences.last()).filter(|_| after == 0)
        && let Some(value) = rows.get(Cf::Value, &key::queued_signal(id, *sequence))?
    {
        object.raw("replacement", &value);
    }
    object.raw("items", &items);
    if has_more {
        object.number("next_after", last.into());
    } else {
        object.null("next_after");
    }
    object.end();
    Ok(Some(out))
}

fn tracked_reads(out: &mut Vec<u8>, reads: &[TrackedRead]) {
    let mut by_key = Object::new(out);
    for read in reads {
        let mut object = Object::new(by_key.value(&read.key));
        object.number("revision", read.revision);
        object.number("from_number", read.from_number.into());
        object.number("settled_number", read.settled_number.into());
        object.boolean("is_open", read.is_open());
        object.boolean("is_accepted", read.state() == ReadState::Accepted);
        object.end();
    }
    by_key.end();
}

/// Returns false for a step that must be hidden from agents of earlier releases. The step started a child task and has since been
/// reset by a retry. Such agents start the child again only if they find no step for it.
fn is_shown(step: &StepRow) -> bool {
    step.state() != StepState::Retried || !step.is_old() || step.reopened || step.cancelled_after.is_some()
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, number: u32, step: &StepRow) -> Result<()> {
    let mut object = Object::new(out);
    object.number("number", number.into());
    identity(&mut object, step.id.as_ref());
    let status = if step.state() == StepState::Retried { StepState::Open } else { step.state() };
    object.text("status", status.name());
    entry(&mut object, step);
    object.number("epoch", step.epoch.into());
    object.number("revision", step.revision);
    object.time("at", step.wall_us);
    match step.question.as_ref().filter(|_| step.state() == StepState::Completed) {
        Some(question) if question.timed_out => object.boolean("timed_out", true),
        Some(_) => people::answered_by(&mut object, rows, step.revision)?,
        None => {}
    }
    let child = TaskId::from_slice(&step.child_id).ok();
    if step.arrived_cluster_us > 0 {
        object.number("arrived_cluster_us", step.arrived_cluster_us);
    }
    match (step.state(), child) {
        (StepState::Completed, Some(child)) if step.result.is_empty() => {
            let result = task_row(rows, child)?.map(|row| assembled(rows, child, &row)).transpose()?.flatten();
            object.raw_or_null("result", result.as_ref().map(|result| &result.json[..]));
            if result.is_some_and(|result| result.has_links) {
                object.boolean("has_links", true);
            }
        }
        (StepState::Completed, _) => object.raw("result", &step.result),
        (StepState::Sleeping, _) => object.number("until_cluster_us", step.until_cluster_us),
        _ => {}
    }
    if let Some(error) = &step.error {
        let mut out = Object::new(object.value("error"));
        out.text("code", &error.code);
        out.text("message", &error.message);
        if !step.error_details.is_empty() {
            out.raw("details", &step.error_details);
        }
        out.end();
    }
    if step.is_map() {
        object.number("map_size", step.map_size.into());
    } else if child.is_some() {
        object.id("child_id", &step.child_id);
    }
    if !step.cost.is_empty() {
        amounts(object.value("cost"), &step.cost);
    }
    if !step.reads.is_empty() {
        let mut out = Object::new(object.value("read_revisions"));
        step.reads.iter().for_each(|read| out.number(&read.key, read.revision));
        out.end();
    }
    object.end();
    Ok(())
}

/// Writes the fields of a step that agents of earlier releases do not record, such as its kind, order and notes.
fn entry(object: &mut Object<'_>, step: &StepRow) {
    if !step.is_old() {
        object.text("kind", step.kind().name());
        object.number("called_after", step.called_after.into());
    }
    if step.order > 0 {
        object.number("order", step.order.into());
    }
    if step.parent.is_some() {
        let mut out = Object::new(object.value("parent"));
        identity(&mut out, step.parent.as_ref());
        out.end();
    }
    if !step.notes.is_empty() {
        object.raw("notes", &step.notes);
    }
    if let Some(cancelled_after) = step.cancelled_after {
        object.number("cancelled_after", cancelled_after.into());
    }
    for (name, is_set) in [("reopened", step.reopened), ("reopens_at_retry", step.reopens_at_retry), ("rewound", step.rewound)] {
        if is_set {
            object.boolean(name, true);
        }
    }
    if let Some(question) = &step.question {
        people::write_asked(object.value("question"), question);
    }
}

pub(super) fn identity(object: &mut Object<'_>, step: Option<&StepId>) {
    let Some(step) = step else { return };
    object.text("name", &step.name);
    object.text("key", &step.key);
    object.number("n", step.n.into());
}

/// Writes the `steps` field, if the task has any steps.
pub(super) fn summary(object: &mut Object<'_>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let Some(steps) = &task.steps else { return Ok(()) };
    let sleeps = matches!(task.status(), Status::Delayed | Status::Waiting | Status::InputRequired)
        && task.epoch == steps.awaited_epoch + 1;
    let mut out = Object::new(object.value("steps"));
    out.number("count", steps.count.into());
    out.number("bytes", steps.bytes);
    out.number("children_running", steps.calls_open.into());
    out.time("sleeps_until", if sleeps { super::budget::wall_us(rows, task.delayed_until_cluster_us)? } else { 0 });
    amounts(out.value("cost"), &steps.spent);
    amounts(out.value("cost_unrecorded"), &steps.lost);
    out.end();
    Ok(())
}

pub(super) fn record_steps(object: &mut Object<'_>, c: &command::RecordSteps) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    json::array(object.value("steps"), &c.steps, |out, step| {
        let mut out = Object::new(out);
        identity(&mut out, step.id.as_ref());
        out.text("status", step.state().name());
        out.number("result_bytes", step.result.len() as u64);
        amounts(out.value("cost"), &step.cost);
        out.end();
    });
}

pub(super) fn begin_step(object: &mut Object<'_>, c: &command::BeginStep) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    identity(object, c.id.as_ref());
    object.text_or_null("quota", &c.quota);
    amounts(object.value("estimate"), &c.estimate);
}

pub(super) fn call_tasks(object: &mut Object<'_>, c: &command::CallTasks) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    json::array(object.value("tasks"), &c.tasks, super::commands::task);
    if c.is_graph {
        json::array(object.value("members"), &c.members, super::commands::task);
    }
}

pub(super) fn await_steps(object: &mut Object<'_>, c: &command::AwaitSteps) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.number("calls_ended", c.calls_ended);
    object.number("until_cluster_us", c.until_cluster_us);
    amounts(object.value("needs"), &c.needs);
}

pub(super) fn retry(object: &mut Object<'_>, c: &command::Retry) {
    object.id("task_id", &c.task_id);
    if c.from_step > 0 {
        object.number("from_step", c.from_step.into());
    }
}

pub(super) fn fork(object: &mut Object<'_>, c: &command::Fork) {
    object.id("task_id", &c.task_id);
    object.id("fork_id", &c.fork_id);
    object.number("from_step", c.from_step.into());
}
