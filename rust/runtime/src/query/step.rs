//! A task's steps, and the commands that change them.

use codec::TaskId;
use codec::command::{self, StepId, StepState};
use codec::row::{self, Cf, StateRead, Status, StepRow, TaskRow, ValueKind, key};

use super::commands::attempt;
use super::json::{self, Object};
use super::result::task_result;
use super::task::amounts;
use super::{Result, limits, meta, task_row};

/// `{generation, submit_revision, calls_ended, cluster_us, items, next_after}`: the steps with numbers above `after`, as many as fit in a page.
/// `None` if the task is unknown.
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
        // Results that are composed here weigh more than their rows.
        if items.len() >= 2 * limits::PAGE_BYTES_MAX {
            has_more = true;
            break;
        }
        let step = step?;
        if step.state() != StepState::Retried {
            items.extend((items.len() > 1).then_some(b','));
            write(&mut items, rows, number, &step)?;
        }
        last = number;
    }
    items.push(b']');
    let steps = task.steps.unwrap_or_default();
    let mut out = Vec::with_capacity(items.len() + 128);
    let mut object = Object::new(&mut out);
    object.number("generation", steps.generation.into());
    object.number("submit_revision", task.submit_revision);
    object.number("calls_ended", steps.calls_ended);
    object.number("cluster_us", meta(rows)?.cluster_us);
    object.raw("items", &items);
    if has_more {
        object.number("next_after", last.into());
    } else {
        object.null("next_after");
    }
    object.end();
    Ok(Some(out))
}

fn write(out: &mut Vec<u8>, rows: &dyn StateRead, number: u32, step: &StepRow) -> Result<()> {
    let mut object = Object::new(out);
    object.number("number", number.into());
    identity(&mut object, step.id.as_ref());
    object.text("status", step.state().name());
    object.number("epoch", step.epoch.into());
    object.number("revision", step.revision);
    object.time("at", step.wall_us);
    let child = TaskId::from_slice(&step.child_id).ok();
    match (step.state(), child) {
        (StepState::Completed, Some(child)) if step.result.is_empty() => {
            object.raw_or_null("result", task_result(rows, child)?.json.as_deref());
        }
        (StepState::Completed, _) => object.raw("result", &step.result),
        (StepState::Sleeping, _) => object.number("until_cluster_us", step.until_cluster_us),
        _ => {}
    }
    if let Some(error) = &step.error {
        let mut out = Object::new(object.value("error"));
        out.text("code", &error.code);
        out.text("message", &error.message);
        out.end();
    }
    if child.is_some() {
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

fn identity(object: &mut Object<'_>, step: Option<&StepId>) {
    let Some(step) = step else { return };
    object.text("name", &step.name);
    object.text("key", &step.key);
    object.number("n", step.n.into());
}

/// Writes `steps` of a task that has any.
pub(super) fn summary(object: &mut Object<'_>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let Some(steps) = &task.steps else { return Ok(()) };
    let sleeps = matches!(task.status(), Status::Delayed | Status::Waiting) && task.epoch == steps.awaited_epoch + 1;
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
}

pub(super) fn await_steps(object: &mut Object<'_>, c: &command::AwaitSteps) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.number("calls_ended", c.calls_ended);
    object.number("until_cluster_us", c.until_cluster_us);
    amounts(object.value("needs"), &c.needs);
}
