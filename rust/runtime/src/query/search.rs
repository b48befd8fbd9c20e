//! Finds the tasks that match a query, newest first, within a time limit.
//!
//! The keys of the indexes by time, status, type and session all end with the task's *position*, which is its creation time and
//! id. These indexes therefore share one order, and a search can switch between them. It reads a batch from each index that
//! applies, and uses the batch that reaches furthest back, because that index skips the most tasks. The other filters are checked
//! on the tasks' rows.
//!
//! Completed tasks have no index of their own. They are the tasks in the index by time that no other status lists.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use codec::TaskId;
use codec::row::{self, Cf, StateRead, Status, index};
use serde::Deserialize;
use store::live;

use super::budget::budgets_within;
use super::children::has_children;
use super::list::{CURSOR_END, after_cursor, cursor_at, foreign_cursor};
use super::task::has_warning;
use super::task_filter::{Filter, Searched};
use super::{Result, limits, meta};

/// Maximum number of keys that one batch takes from an index. The time is checked after each batch.
const BATCH_KEYS_MAX: usize = 4_096;
/// Number of unwanted rows that are stepped over before a lookup by key becomes cheaper.
const GAP_ROWS_MAX: usize = 16;
/// Number of rows that are looked up by key after a scan has found that the wanted rows are far apart.
const LOOKUPS: usize = 64;

/// The parameters of a search. A task must match all filters that are set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TaskQuery {
    pub tenant: String,
    /// One or more names of statuses, separated by commas.
    pub status: Option<String>,
    pub task_type: Option<String>,
    /// Finds only the children of the task with this UUID, in submission order.
    pub parent: Option<String>,
    /// A label's key and value.
    pub label: Option<(String, String)>,
    /// A task's id, or the beginning or end of it.
    pub id: Option<String>,
    /// Finds only tasks with these whole ids.
    pub ids: Option<Vec<String>>,
    /// Leaves out tasks that have changed after this revision.
    pub unchanged_since: Option<u64>,
    /// A part of the task's name, in any case.
    pub name: Option<String>,
    /// Text that is either a part of the id like `id`, or a part of the name or the type.
    pub text: Option<String>,
    /// The task's budget, or an ancestor of that budget.
    pub budget: Option<String>,
    /// Finds only the turns of this session.
    pub session: Option<String>,
    /// Finds only tasks that hold or await a claim whose pattern contains this text or overlaps it.
    pub claim: Option<String>,
    pub error_code: Option<String>,
    /// A whole error message, or the pattern of a group of failures.
    pub error_message: Option<String>,
    /// Leaves out children and clones.
    pub top_level: bool,
    pub has_children: bool,
    pub has_warnings: bool,
    /// The code of one of the task's warnings.
    pub warning: Option<String>,
    /// Leaves out tasks that are cancelled but still have to run their cleanup.
    pub skip_cancel_requested: bool,
    /// Exclusive bounds on the wall time of creation, in µs.
    pub created_after_us: Option<u64>,
    pub created_before_us: Option<u64>,
    /// Page size, capped at [`limits::PAGE_ITEMS_MAX`].
    pub limit: usize,
    pub cursor: Option<String>,
    /// Whether to count all matching tasks.
    pub count: bool,
    /// Lists only the id and status of each task.
    pub ids_only: bool,
    /// Lists links in place of large payloads and results.
    pub brief: bool,
    /// A search that has scanned [`limits::PAGE_SCAN_MAX`] tasks stops once it has run for this long.
    pub scan_ms: u64,
}

/// The end of an index key. It is the inverted creation time and id, or for children four zeros, the child's number and its id.
type Position = [u8; 24];
/// A range of positions that excludes its start and includes its end. `None` leaves that side open.
type Span = (Option<Position>, Option<Position>);

/// Consecutive positions that may hold matching tasks.
struct Batch {
    positions: Vec<Position>,
    /// The position up to which the batch is complete, or `None` if nothing follows the batch.
    end: Option<Position>,
    /// Number of positions that were examined, including those that were left out.
    examined: usize,
}

/// A way to reach all matching tasks: the merged keys under some index prefixes, without the keys under some others.
#[derive(Default)]
struct Source {
    merged: Vec<Vec<u8>>,
    excluded: Vec<Vec<u8>>,
}

/// All positions of an index that follow `after`.
struct Tail {
    after: Option<Position>,
    positions: Vec<Position>,
}

impl Source {
    fn of(prefix: Vec<u8>) -> Self {
        Self { merged: vec![prefix], ..Self::default() }
    }

    /// `counts` holds the cluster's number of tasks in each status.
    fn of_statuses(tenant: &str, wanted: &[Status], counts: &[u64]) -> Self {
        let in_use = Status::ALL.into_iter().filter(|status| counts.get(*status as usize) != Some(&0));
        let (wanted, others): (Vec<Status>, Vec<Status>) = in_use.partition(|status| wanted.contains(status));
        let prefix = |status: Status| match status.ended() {
            true => index::by_status_prefix(tenant, status),
            false => live::tenant_prefix(status, tenant),
        };
        match wanted.contains(&Status::Completed) {
            true => Self { excluded: others.into_iter().map(prefix).collect(), ..Self::of(index::by_time_prefix(tenant)) },
            false => Self { merged: wanted.into_iter().map(prefix).collect(), ..Self::default() },
        }
    }
}

pub(super) struct Search<'a> {
    rows: &'a dyn StateRead,
    query: &'a TaskQuery,
    filter: Filter<'a>,
    /// Alternative ways to reach all matching tasks.
    sources: Vec<Source>,
    /// The positions of all tasks with a matching id, if they were found without an index.
    by_id: Option<Vec<Position>>,
    /// The last positions of each index that has been read to its end. Retention leaves deleted keys there, which are slow to
    /// step over, so that is done only once.
    tails: RefCell<BTreeMap<Vec<u8>, Tail>>,
    began: Instant,
}

impl<'a> Search<'a> {
    pub fn new(rows: &'a dyn StateRead, query: &'a TaskQuery) -> Result<Self> {
        let (began, filter, tenant) = (Instant::now(), Filter::new(query)?, &query.tenant);
        let mut sources = Vec::new();
        if let Some(parent) = filter.parent {
            sources.push(Source::of(index::by_parent_prefix(parent)));
        } else {
            sources.extend(query.task_type.iter().map(|task_type| Source::of(index::by_type_prefix(tenant, task_type))));
            sources.extend(query.session.iter().map(|session| Source::of(index::by_conversation_prefix(tenant, session))));
            if let Some(statuses) = &filter.statuses {
                sources.push(Source::of_statuses(tenant, statuses, &meta(rows)?.tasks_by_status));
            }
        }
        if sources.is_empty() {
            sources.push(Source::of(index::by_time_prefix(tenant)));
        }
        let mut search = Self { rows, query, filter, sources, by_id: None, tails: RefCell::default(), began };
        search.by_id = search.positions_by_id()?;
        Ok(search)
    }

    /// Calls `visit` for each matching task after the query's cursor, until it returns false or the time is up. Returns the
    /// cursor from which to continue, or `None` if the search is complete. `expected` is the size of the first batch.
    pub fn each(&self, expected: usize, mut visit: impl FnMut(TaskId, Searched) -> Result<bool>) -> Result<Option<String>> {
        let mut after = self.query.cursor.as_deref().map(|cursor| self.position_of(cursor)).transpose()?;
        let (mut size, mut scanned) = (expected.min(BATCH_KEYS_MAX), 0);
        loop {
            let batch = self.batch(after, size)?;
            for (at, task) in self.matching(&batch.positions)? {
                let position = batch.positions[at];
                if !visit(self.id_at(&position), task)? {
                    let is_last = batch.end.is_none() && at + 1 == batch.positions.len();
                    return Ok((!is_last).then(|| self.cursor(&position)));
                }
            }
            let Some(end) = batch.end else { return Ok(None) };
            scanned += batch.examined;
            if self.is_out_of_time(scanned) {
                return Ok(Some(self.cursor(&end)));
            }
            (after, size) = (Some(end), (size * 4).min(BATCH_KEYS_MAX));
        }
    }

    /// Returns the number of all matching tasks, or `None` if counting them would take too long. It ignores the cursor.
    pub fn count(&self) -> Result<Option<u64>> {
        // Reading rows costs far more than scanning keys, so use a lower limit when rows must be read.
        let needs_no_rows = self.filter.needs_no_rows();
        let batch = self.first(1 + if needs_no_rows { limits::COUNT_SCAN_MAX } else { limits::PAGE_SCAN_MAX })?;
        if batch.end.is_some() {
            return Ok(None);
        }
        if needs_no_rows {
            return Ok(Some(batch.positions.len() as u64));
        }
        let counts = batch.positions.chunks(BATCH_KEYS_MAX).map(|chunk| Ok(self.matching(chunk)?.len() as u64));
        counts.sum::<Result<u64>>().map(Some)
    }

    /// Returns the ids of the newest tasks that the indexes alone cannot rule out, at most `limit`, and whether the time ran out
    /// before it found that many. It ignores the cursor.
    pub fn newest_ids(&self, limit: usize) -> Result<(Vec<TaskId>, bool)> {
        let Batch { positions, end, .. } = self.first(limit)?;
        Ok((positions.iter().map(|position| self.id_at(position)).collect(), end.is_some() && positions.len() < limit))
    }

    fn is_out_of_time(&self, examined: usize) -> bool {
        examined >= limits::PAGE_SCAN_MAX && self.began.elapsed() >= Duration::from_millis(self.query.scan_ms)
    }

    /// Returns the first `size` positions. There are fewer if the source ends or the time is up.
    fn first(&self, size: usize) -> Result<Batch> {
        let mut all = self.batch(None, size)?;
        while all.end.is_some() && all.positions.len() < size && !self.is_out_of_time(all.examined) {
            let next = self.batch(all.end, all.examined.clamp(BATCH_KEYS_MAX, limits::COUNT_SCAN_MAX))?;
            all.positions.extend(next.positions);
            (all.end, all.examined) = (next.end, all.examined + next.examined);
        }
        Ok(if all.positions.len() < size { all } else { cut(all.positions, size) })
    }

    /// Returns at most `size` positions that follow `after`, from the source that gets furthest with them.
    fn batch(&self, after: Option<Position>, size: usize) -> Result<Batch> {
        if let Some(all) = &self.by_id {
            return Ok(cut(all.iter().copied().filter(|position| Some(*position) > after).take(size).collect(), size));
        }
        let batches = self.sources.iter().map(|source| self.batch_of(source, after, size)).collect::<Result<Vec<_>>>()?;
        let best = batches.into_iter().max_by_key(|batch| (batch.end.is_none(), batch.end, size - batch.positions.len()));
        Ok(best.expect("a search has at least one source"))
    }

    fn batch_of(&self, source: &Source, after: Option<Position>, size: usize) -> Result<Batch> {
        let mut batch = cut(self.merge(&source.merged, (after, None), size)?, size);
        if let Some(last) = batch.positions.last().copied() {
            let mut excluded = self.merge(&source.excluded, (after, Some(last)), size)?.into_iter().peekable();
            batch.positions.retain(|position| {
                while excluded.next_if(|other| other < position).is_some() {}
                excluded.peek() != Some(position)
            });
        }
        Ok(batch)
    }

    /// Returns up to `size` positions from each of the indexes, sorted.
    fn merge(&self, prefixes: &[Vec<u8>], span: Span, size: usize) -> Result<Vec<Position>> {
        let mut positions = Vec::new();
        prefixes.iter().try_for_each(|prefix| self.scan_index(prefix, span, size, &mut positions))?;
        if prefixes.len() > 1 {
            positions.sort();
        }
        Ok(positions)
    }

    /// Appends up to `size` positions of one index that are in the span and in the query's time range.
    fn scan_index(&self, prefix: &[u8], (after, last): Span, size: usize, out: &mut Vec<Position>) -> Result<()> {
        let is_beyond = |position: &Position| last.is_some_and(|last| *position > last);
        if let Some(tail) = self.tails.borrow().get(prefix).filter(|tail| tail.after <= after) {
            let rest = &tail.positions[tail.positions.partition_point(|position| Some(*position) <= after)..];
            out.extend(rest.iter().take_while(|position| !is_beyond(position)).take(size));
            return Ok(());
        }
        let (unused, is_by_time) = (self.unused_bytes(), self.filter.parent.is_none());
        let too_new = self.query.created_before_us.filter(|_| is_by_time).map(|us| position(us, TaskId::default()));
        let too_old_us = self.query.created_after_us.filter(|_| is_by_time);
        let start = after.max(too_new).map_or_else(|| prefix.to_vec(), |after| [prefix, &after[unused..], &[0]].concat());
        let (full, mut has_more) = (out.len() + size, false);
        index::scan_keys(self.rows, prefix, &start, &mut |key| {
            let mut found = Position::default();
            if key.len() != prefix.len() + found.len() - unused {
                return true;
            }
            found[unused..].copy_from_slice(&key[prefix.len()..]);
            if too_old_us.is_some_and(|too_old_us| created_us(&found) <= too_old_us) {
                return false;
            }
            if !is_beyond(&found) {
                out.push(found);
            }
            has_more = is_beyond(&found) || out.len() == full;
            !has_more
        })?;
        if !has_more {
            self.tails.borrow_mut().insert(prefix.to_vec(), Tail { after, positions: out[full - size..].to_vec() });
        }
        Ok(())
    }

    /// Finds the tasks whose id begins as the query asks, directly among the rows. Returns `None` if an index must be scanned.
    fn positions_by_id(&self) -> Result<Option<Vec<Position>>> {
        if let Some(ids) = &self.query.ids {
            return self.positions_of(ids).map(Some);
        }
        let range = self.filter.id.as_ref().and_then(|part| part.range()).filter(|_| self.filter.parent.is_none());
        let Some((lowest, highest)) = range else { return Ok(None) };
        let shared = lowest.0.iter().zip(highest.0).take_while(|(low, high)| **low == *high).count();
        let (mut found, mut scanned) = (Vec::new(), 0);
        self.rows.scan(Cf::Task, &lowest.0[..shared], &lowest.0, &mut |key, value| {
            let Some(id) = TaskId::from_slice(key).ok().filter(|id| *id <= highest) else { return false };
            // Positions end up in cursors, so those of other tenants must not be kept.
            match row::decode::<Searched>(value) {
                Ok(task) if task.tenant != self.query.tenant => {}
                task => found.push(task.map(|task| position(task.created_wall_us, id))),
            }
            scanned += 1;
            scanned <= limits::PAGE_SCAN_MAX
        })?;
        let mut positions = found.into_iter().collect::<std::result::Result<Vec<_>, _>>()?;
        positions.sort_unstable();
        Ok((scanned <= limits::PAGE_SCAN_MAX).then_some(positions))
    }

    fn positions_of(&self, ids: &[String]) -> Result<Vec<Position>> {
        let mut positions = Vec::new();
        for id in ids.iter().filter_map(|id| TaskId::parse(id)) {
            let task = super::get::<Searched>(self.rows, Cf::Task, &id.0)?.filter(|task| task.tenant == self.query.tenant);
            positions.extend(task.map(|task| position(task.created_wall_us, id)));
        }
        positions.sort_unstable();
        positions.dedup();
        Ok(positions)
    }

    /// Returns the matching tasks in the order of `positions`, each with its index in `positions`.
    fn matching(&self, positions: &[Position]) -> Result<Vec<(usize, Searched)>> {
        let ids = positions.iter().map(|position| self.id_at(position)).zip(0..);
        let mut wanted: Vec<(TaskId, usize)> = ids.filter(|(id, _)| self.filter.matches_id(*id)).collect();
        wanted.sort_unstable();
        let (mut found, mut damage) = (Vec::new(), None);
        each_row(self.rows, &wanted, &mut |at, value| match row::decode::<Searched>(value) {
            Ok(task) if self.filter.matches(self.id_at(&positions[at]), &task) => found.push((at, task)),
            Ok(_) => {}
            Err(error) => damage = Some(error),
        })?;
        if let Some(error) = damage {
            return Err(error.into());
        }
        found.sort_by_cached_key(|(at, _)| *at);
        if let Some(wanted) = &self.query.budget {
            let names = found.iter().map(|(_, task)| task.budget()).collect();
            let charged = budgets_within(self.rows, &self.query.tenant, names, wanted)?;
            found.retain(|(_, task)| charged.contains(task.budget()));
        }
        if let Some(code) = &self.query.warning {
            let mut warned = Vec::new();
            for (at, task) in found {
                if task.has_warnings && has_warning(self.rows, self.id_at(&positions[at]), code)? {
                    warned.push((at, task));
                }
            }
            found = warned;
        }
        if !self.query.has_children {
            return Ok(found);
        }
        let mut parents = Vec::new();
        for (at, task) in found {
            if task.join.is_some() || has_children(self.rows, self.id_at(&positions[at]))? {
                parents.push((at, task));
            }
        }
        Ok(parents)
    }

    fn id_at(&self, position: &Position) -> TaskId {
        let id = if self.filter.parent.is_some() { index::plain_id_at_end(position) } else { index::id_at_end(position) };
        id.unwrap_or_default()
    }

    /// Returns the number of bytes at the start of a position that are not part of the index key.
    fn unused_bytes(&self) -> usize {
        if self.filter.parent.is_some() { 4 } else { 0 }
    }

    /// Returns the index prefix that this query's cursors start with. It serves to recognize the cursor of another query.
    fn cursor_prefix(&self) -> Vec<u8> {
        let tenant = &self.query.tenant;
        match (self.filter.parent, &self.query.task_type, self.filter.named_statuses.as_deref()) {
            (Some(parent), _, _) => index::by_parent_prefix(parent),
            (None, Some(task_type), _) => index::by_type_prefix(tenant, task_type),
            (None, None, Some([status])) => index::by_status_prefix(tenant, *status),
            (None, None, _) => index::by_time_prefix(tenant),
        }
    }

    fn cursor(&self, position: &Position) -> String {
        cursor_at(&[&self.cursor_prefix(), &position[self.unused_bytes()..]].concat())
    }

    fn position_of(&self, cursor: &str) -> Result<Position> {
        let (prefix, unused) = (self.cursor_prefix(), self.unused_bytes());
        let key = key_of(cursor, &prefix).filter(|key| key.len() + unused == prefix.len() + size_of::<Position>());
        let mut position = Position::default();
        position[unused..].copy_from_slice(&key.ok_or_else(foreign_cursor)?[prefix.len()..]);
        Ok(position)
    }
}

/// Returns the creation time that a search has reached at `cursor`, or `None` if its tasks are not ordered by time.
pub fn searched_until_us(cursor: &str) -> Option<u64> {
    let key = key_of(cursor, b"").filter(|key| key.first() != Some(&index::BY_PARENT))?;
    key.last_chunk().map(created_us)
}

fn key_of(cursor: &str, prefix: &[u8]) -> Option<Vec<u8>> {
    Some(after_cursor(cursor, prefix).ok()?.strip_suffix(&[0])?.strip_suffix(CURSOR_END)?.to_vec())
}

fn position(created_wall_us: u64, id: TaskId) -> Position {
    let key = index::by_time("", created_wall_us, id);
    *key.last_chunk().expect("a key of the index by time ends in a position")
}

fn created_us(position: &Position) -> u64 {
    !position.first_chunk().map_or(0, |time| u64::from_be_bytes(*time))
}

/// Makes a batch of the first `size` of the sorted positions. If there are fewer, the source has no more.
fn cut(mut positions: Vec<Position>, size: usize) -> Batch {
    positions.truncate(size);
    Batch { end: positions.get(size - 1).copied(), examined: positions.len(), positions }
}

/// Calls `visit` with the number and the stored row of each wanted task. `wanted` must be sorted by id.
///
/// Generated ids grow with time, so the rows of a batch are usually adjacent, and one scan reads them several times faster than
/// lookups would.
fn each_row(rows: &dyn StateRead, mut wanted: &[(TaskId, usize)], visit: &mut dyn FnMut(usize, &[u8])) -> Result<()> {
    while let Some((first, _)) = wanted.first() {
        let (before, mut gap) = (wanted.len(), 0);
        if before > GAP_ROWS_MAX {
            rows.scan(Cf::Task, b"", &first.0, &mut |key, value| {
                gap += 1;
                while let Some(((id, at), rest)) = wanted.split_first().filter(|((id, _), _)| id.0[..] <= *key) {
                    if id.0 == key {
                        visit(*at, value);
                    }
                    (wanted, gap) = (rest, 0);
                }
                !wanted.is_empty() && gap < GAP_ROWS_MAX
            })?;
        }
        if before - wanted.len() < GAP_ROWS_MAX {
            let (scattered, rest) = wanted.split_at(wanted.len().min(LOOKUPS));
            for (id, at) in scattered {
                if let Some(value) = rows.get(Cf::Task, &id.0)? {
                    visit(*at, &value);
                }
            }
            wanted = rest;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use codec::command::Label;
    use codec::row::{Status, TaskError, TaskRow};
    use serde_json::{Value, json};

    use super::super::testing::{CREATED_US, Rows};
    use super::*;

    const TASKS: u64 = 45_000;

    /// Most ids grow with the number, like generated ones. Every seventh is scattered, like an id that a client chose.
    fn id_of(n: u64) -> TaskId {
        let mixed = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let high = if n.is_multiple_of(7) { mixed } else { (0x0198_c0de << 32) + (n << 12) };
        TaskId(((u128::from(high) << 64) | u128::from(mixed)).to_be_bytes())
    }

    fn stored() -> Rows {
        let mut rows = Rows::default();
        for n in 1..=TASKS {
            let status = [Status::Failed, Status::Parked].get((n % 100) as usize).copied().unwrap_or(Status::Completed);
            let error = TaskError { code: format!("E{}", n % 3), message: format!("order {n} is late"), retryable: false };
            let task = TaskRow {
                name: format!("Übung-{n}."),
                tenant: if n == 77 { "other" } else { "default" }.to_owned(),
                task_type: format!("t{}", n % 4),
                created_wall_us: CREATED_US + n,
                submit_position: n as u32,
                parent_id: if n > 10 { id_of(1).to_vec() } else { Vec::new() },
                clone_of: if n == 9 { id_of(8).to_vec() } else { Vec::new() },
                cancel_requested: n == 2,
                steps: (n <= 3).then(Box::default),
                join: (n == 4).then(Default::default),
                labels: vec![Label { key: "k".into(), value: (n % 20_000).to_string() }],
                error: (status != Status::Completed).then(|| error.into()),
                ..rows.plain_task(0, status)
            };
            rows.put_task(id_of(n), &task);
        }
        rows
    }

    /// Follows the cursors to the end, with pages of `limit` tasks. Returns the tasks' numbers and the number of pages.
    fn found(rows: &Rows, filters: &Value, limit: usize) -> (Vec<u64>, usize) {
        let mut query: TaskQuery = serde_json::from_value(filters.clone()).expect("a query");
        query.tenant = "default".to_owned();
        let mut numbers = Vec::new();
        for page in 1..1_000 {
            let full = numbers.len() + limit;
            let cursor = Search::new(rows, &query).expect("valid").each(limit + 1, |_, task| {
                numbers.push(task.created_wall_us - CREATED_US);
                Ok(numbers.len() < full)
            });
            query.cursor = cursor.expect("read");
            if query.cursor.is_none() {
                return (numbers, page);
            }
        }
        panic!("the search for {filters} did not end");
    }

    #[test]
    fn every_filter_finds_exactly_its_tasks_across_pages() {
        let rows = stored();
        let check = |filters: Value, fits: &dyn Fn(u64) -> bool| {
            let mut expected: Vec<u64> = (1..=TASKS).filter(|n| *n != 77 && fits(*n)).collect();
            if filters.get("parent").is_none() {
                expected.reverse();
            }
            assert_eq!(found(&rows, &filters, 97).0, expected, "{filters}");
        };
        let id = id_of(12).to_string();
        check(json!({"id": id}), &|n| n == 12);
        check(json!({"id": id.replace('-', "")}), &|n| n == 12);
        check(json!({"id": id[28..].to_uppercase()}), &|n| n == 12);
        check(json!({"id": id[19..]}), &|n| n == 12);
        check(json!({"id": id[..12]}), &|n| id_of(n).to_string().starts_with(&id[..12]));
        check(json!({"id": id[..9], "task_type": "t1"}), &|n| n % 7 != 0 && n % 4 == 1);
        check(json!({"id": id_of(77).to_string()}), &|_| false);
        check(json!({"name": "üBUNG-31."}), &|n| n == 31);
        check(json!({"text": "üBUNG-31."}), &|n| n == 31);
        check(json!({"text": id[28..]}), &|n| n == 12);
        check(json!({"text": id}), &|n| n == 12);
        check(json!({"text": "T1", "status": "parked"}), &|n| n % 100 == 1);
        check(json!({"has_children": true}), &|n| n == 1 || n == 4);
        check(json!({"label": ["k", "5"]}), &|n| n % 20_000 == 5);
        check(json!({"top_level": true, "skip_cancel_requested": true}), &|n| n <= 10 && n != 9 && n != 2);
        check(json!({"status": "parked,failed,parked"}), &|n| n % 100 < 2);
        check(json!({"status": "completed"}), &|n| n % 100 >= 2);
        check(json!({"status": "completed,parked", "task_type": "t0"}), &|n| n % 4 == 0 && n % 100 != 0);
        check(json!({"status": "parked", "task_type": "t1"}), &|n| n % 100 == 1);
        check(json!({"error_code": "E1"}), &|n| n % 100 < 2 && n % 3 == 1);
        check(json!({"error_code": "E1", "status": "completed"}), &|_| false);
        check(json!({"error_message": "order * is late"}), &|n| n % 100 < 2);
        check(json!({"error_message": "order 200 is late"}), &|n| n == 200);
        let (after_us, before_us) = (CREATED_US + 500, CREATED_US + 800);
        check(json!({"created_after_us": after_us, "created_before_us": before_us}), &|n| n > 500 && n < 800);
        check(json!({"parent": id_of(1).to_string(), "created_before_us": before_us}), &|n| n > 10 && n < 800);
    }

    #[test]
    fn completed_tasks_are_found_and_counted_behind_a_backlog() {
        let mut rows = Rows::default();
        for n in 1..=TASKS {
            let status = if n <= 30 { [Status::Completed, Status::Failed][n as usize % 2] } else { Status::Ready };
            rows.put_task(id_of(n), &TaskRow { created_wall_us: CREATED_US + n, ..rows.plain_task(0, status) });
        }
        let expected: Vec<u64> = (1..=15).rev().map(|n| 2 * n).collect();
        assert_eq!(found(&rows, &json!({"status": "completed"}), 100), (expected.clone(), 2));
        assert_eq!(found(&rows, &json!({"status": "completed", "scan_ms": 3_600_000}), 100), (expected, 1));
        let query = TaskQuery { tenant: "default".into(), status: Some("completed".into()), ..TaskQuery::default() };
        let search = Search::new(&rows, &query).expect("valid");
        assert_eq!(search.count().expect("read"), Some(15));
        assert_eq!(search.newest_ids(2).expect("read"), (Vec::new(), true));
        let patient = TaskQuery { scan_ms: 3_600_000, ..query.clone() };
        let newest = Search::new(&rows, &patient).expect("valid").newest_ids(2).expect("read");
        assert_eq!(newest, (vec![id_of(30), id_of(28)], false));
    }

    #[test]
    fn a_search_that_runs_out_of_time_continues_with_a_cursor() {
        let rows = stored();
        assert_eq!(found(&rows, &json!({"name": "übung-3."}), 10), (vec![3], 3));
        assert_eq!(found(&rows, &json!({"name": "übung-3.", "scan_ms": 3_600_000}), 10), (vec![3], 1));
        let query = TaskQuery { tenant: "default".into(), name: Some("absent".into()), ..TaskQuery::default() };
        let cursor = Search::new(&rows, &query).expect("valid").each(BATCH_KEYS_MAX, |_, _| Ok(true)).expect("read");
        assert_eq!(searched_until_us(&cursor.expect("more")), Some(CREATED_US + TASKS + 1 - 5 * BATCH_KEYS_MAX as u64));
    }
}
