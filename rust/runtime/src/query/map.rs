//! Reads the results and the progress of maps and other awaited children.

use codec::TaskId;
use codec::command::StepId;
use codec::row::{self, Cf, MapRow, SharedKind, StateRead, Status, StepIndexRow, StepRow, TaskRow, key};

use super::json::{self, Object};
use super::{Result, get, limits, result, task_row};

/// Returns the rounds whose names begin with `prefix`, and whose lists are complete.
fn running(rows: &dyn StateRead, prefix: &[u8]) -> Result<Vec<(TaskId, u64, MapRow)>> {
    let start = key::shared(SharedKind::Map, prefix);
    let mut stored = Vec::new();
    rows.scan(Cf::Key, &start, &start, &mut |key, value| {
        stored.push((MapRow::parent_and_round(&key[start.len() - prefix.len()..]), row::decode::<MapRow>(value)));
        true
    })?;
    let mut found = Vec::new();
    for (name, map) in stored {
        let map = map?;
        found.extend(name.filter(|_| map.is_running()).map(|(parent, round)| (parent, round, map)));
    }
    Ok(found)
}

/// Returns the parent, the round, the number of live children and the number of further items of each map that has such items.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn unstarted_maps(rows: &dyn StateRead) -> Result<Vec<(String, u64, u32, u32)>> {
    let unstarted = running(rows, &[])?.into_iter().filter(|(.., map)| map.started < map.size);
    Ok(unstarted
        .map(|(parent, round, map)| (parent.to_string(), round, map.started - map.ended, map.size - map.started))
        .collect())
}

/// Returns how many of the children that the task now waits for have ended, and how many there are.
pub(super) fn ended_children(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<Option<(u64, u64)>> {
    let Some(steps) = task.steps.as_deref().filter(|steps| steps.calls_open > 0) else { return Ok(None) };
    let mut ended = steps.calls_ended - steps.calls_before_wait;
    let mut all = ended + u64::from(steps.calls_open);
    let mut groups: Vec<(u32, u32)> = running(rows, &id.0)?.into_iter().map(|(.., map)| (map.ended, map.size)).collect();
    for graph in steps.awaited_graphs.iter().filter_map(|graph| TaskId::from_slice(graph).ok()) {
        groups.extend(task_row(rows, graph)?.filter(|row| !row.status().ended()).map(|row| (row.children_ended, row.children)));
    }
    for (done, size) in groups {
        ended += u64::from(done);
        all += u64::from(size.saturating_sub(1));
    }
    Ok(Some((ended, all)))
}

/// Returns the outcomes for as many of these 16-byte marks as fit into a page, or `None` if the step is not a map.
///
/// `results` has a value for each mark. `others` describes, by position, each item for which that value is not the whole result.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn map_results(rows: &dyn StateRead, id: TaskId, step: &StepId, marks: &[u8]) -> Result<Option<Vec<u8>>> {
    let Some(index) = get::<StepIndexRow>(rows, Cf::Value, &key::step_index(id, step))? else { return Ok(None) };
    let step = get::<StepRow>(rows, Cf::Value, &key::step(id, index.number))?.filter(StepRow::is_map);
    let Some(map_id) = step.and_then(|step| TaskId::from_slice(&step.child_id).ok()) else { return Ok(None) };
    let mut results = Vec::new();
    let mut others = Vec::new();
    let mut bytes = 0;
    for (position, mark) in marks.as_chunks::<16>().0.iter().enumerate() {
        if bytes >= limits::PAGE_BYTES_MAX {
            break;
        }
        let (child_id, child) = machine::find_map_child(map_id, mark, id, |child| task_row(rows, child))?;
        let found = child.as_ref().map(|child| result::assembled(rows, child_id, child)).transpose()?.flatten();
        let whole = found.filter(|result| !result.has_links).map(|result| result.json);
        if whole.is_none() && child.as_ref().is_none_or(|child| child.status() != Status::Completed || child.join.is_some()) {
            others.push((position, child_id, child.map(|child| (child.status(), child.error))));
        }
        bytes += whole.as_ref().map_or(USUAL_ERROR_BYTES, Vec::len);
        results.push(whole);
    }
    let mut out = Vec::with_capacity(bytes + results.len());
    let mut page = Object::new(&mut out);
    json::array(page.value("results"), results, |out, result| json::raw(out, result.as_deref().unwrap_or(b"null")));
    json::array(page.value("others"), others, |out, (position, child_id, child)| {
        let mut other = Object::new(out);
        other.number("position", position as u64);
        other.id("child_id", &child_id.0);
        other.text_or_null("status", child.as_ref().map_or("", |(status, _)| status.name()));
        if let Some((Status::Failed, Some(error))) = child {
            let mut shown = Object::new(other.value("error"));
            shown.text("code", &error.code);
            shown.text("message", &error.message);
            shown.end();
        }
        other.end();
    });
    page.end();
    Ok(Some(out))
}

const USUAL_ERROR_BYTES: usize = 512;
