//! Lists the tasks that hold claims on resources or wait for them, and finds the holder at the head of a queue.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::row::{HeldBack, StateRead, Status, TaskRow};

use super::json::Object;
use super::search::{Search, TaskQuery};
use super::{Page, Result, limits, task_row};

/// Returns one page of the tasks that hold or await a claim that matches `query.claim`, newest first.
///
/// # Errors
/// Returns [`super::QueryError::Query`] for a cursor from a different query.
pub fn claims(rows: &dyn StateRead, query: &TaskQuery) -> Result<Page> {
    let live: Vec<&str> = Status::ALL.into_iter().filter(|status| !status.ended()).map(Status::name).collect();
    let query = TaskQuery { status: Some(live.join(",")), claim: Some(query.claim.clone().unwrap_or_default()), ..query.clone() };
    let search = Search::new(rows, &query)?;
    let count = if query.count { search.count()? } else { None };
    let limit = query.limit.clamp(1, limits::PAGE_ITEMS_MAX);
    let (mut items, mut taken, mut holders) = (vec![b'['], 0, Holders::default());
    let next_cursor = search.each(limit + 1, |id, found| {
        items.extend((taken > 0).then_some(b','));
        let task = task_row(rows, id)?.unwrap_or_default();
        let sharing = task.sharing.clone().unwrap_or_default();
        let mut object = Object::new(&mut items);
        describe(&mut object, id, &task);
        object.texts("reads", sharing.reads.iter().map(String::as_str));
        object.texts("writes", sharing.writes.iter().map(String::as_str));
        object.boolean("holds", found.holds_claims());
        holders.write(&mut object, rows, &task)?;
        object.end();
        taken += 1;
        Ok(taken < limit && items.len() < limits::PAGE_BYTES_MAX)
    })?;
    items.push(b']');
    Ok(Page { items, next_cursor, count })
}

fn describe(object: &mut Object<'_>, id: TaskId, task: &TaskRow) {
    object.id("task_id", &id.0);
    name_task(object, task);
    object.text("status", task.status().name());
}

/// Writes what tells a person which task an id stands for.
pub(super) fn name_task(object: &mut Object<'_>, task: &TaskRow) {
    object.text_or_null("task_name", &task.name);
    object.text("task_type", &task.task_type);
}

/// The holder behind each waiting task that was seen so far. A task waits for the one before it in the queue, so without this a
/// page of waiters would walk the queue once for each of them.
#[derive(Default)]
pub(super) struct Holders(BTreeMap<TaskId, Option<TaskId>>);

impl Holders {
    /// Writes `holder`, which is the task whose claim keeps this task and those before it waiting, or null.
    pub(super) fn write(&mut self, object: &mut Object<'_>, rows: &dyn StateRead, waiter: &TaskRow) -> Result<()> {
        let Some(id) = self.find(rows, waiter)? else {
            object.null("holder");
            return Ok(());
        };
        let mut holder = Object::new(object.value("holder"));
        describe(&mut holder, id, &task_row(rows, id)?.unwrap_or_default());
        holder.end();
        Ok(())
    }

    fn find(&mut self, rows: &dyn StateRead, waiter: &TaskRow) -> Result<Option<TaskId>> {
        let (mut passed, mut next) = (Vec::new(), ahead_of(waiter));
        let holder = loop {
            let Some(id) = next.filter(|_| self.0.len() < limits::PAGE_SCAN_MAX) else { break None };
            if let Some(known) = self.0.get(&id) {
                break *known;
            }
            self.0.insert(id, None);
            passed.push(id);
            let Some(task) = task_row(rows, id)? else { break None };
            next = ahead_of(&task);
            if next.is_none() {
                break Some(id);
            }
        };
        self.0.extend(passed.into_iter().map(|id| (id, holder)));
        Ok(holder)
    }
}

fn ahead_of(task: &TaskRow) -> Option<TaskId> {
    TaskId::parse(&task.held_back_by).filter(|_| task.held_back() == HeldBack::Claim)
}
