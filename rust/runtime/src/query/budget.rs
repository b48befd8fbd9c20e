//! Reads budgets and quotas, and explains why one of them prevents a task from starting.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{self, BudgetId, BudgetRow, Cf, HeldBack, QuotaRow, SharedKind, StateRead, TaskRow};

use super::budget_split::write_split;
use super::json::Object;
use super::key::KeyAnswer;
use super::list::Page;
use super::named::{NameQuery, by_name};
use super::{QueryError, Result, get, meta, task_row};

fn kind_of(name: &str) -> Result<SharedKind> {
    match name {
        "budget" => Ok(SharedKind::Budget),
        "quota" => Ok(SharedKind::Quota),
        _ => Err(QueryError::Query(format!("kind must be budget or quota, got {name:?}"))),
    }
}

/// Returns a named budget or a task's cost limit. If it has been deleted, returns an empty budget that limits nothing.
pub(super) fn find_budget(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<BudgetRow> {
    match row::current_budget(rows, tenant, id)? {
        Some(budget) => Ok(Some(budget).filter(|budget| budget.applies_to(tenant)).unwrap_or_default()),
        None => Ok(unused_budget(rows, tenant, id)?.unwrap_or_default()),
    }
}

/// Returns the automatic budget that the first use of `id` would create.
fn unused_budget(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<Option<BudgetRow>> {
    for parent in BudgetId(id).templates() {
        let (cf, key) = BudgetId(parent).place(tenant);
        if let Some(template) = get::<BudgetRow>(rows, cf, &key)?.filter(|budget| !budget.each.is_empty()) {
            return Ok(Some(template.automatic_child(parent, 0)));
        }
    }
    Ok(None)
}

/// Returns those of the named budgets that are `wanted` or descend from it.
pub(super) fn budgets_within(
    rows: &dyn StateRead,
    tenant: &str,
    names: BTreeSet<&str>,
    wanted: &str,
) -> Result<BTreeSet<String>> {
    let mut within = BTreeSet::new();
    for name in names {
        let (mut at, mut visited) = (name.to_owned(), BTreeSet::new());
        while !at.is_empty() && at != wanted && visited.insert(at.clone()) {
            at = find_budget(rows, tenant, &at)?.parent;
        }
        if at == wanted {
            within.insert(name.to_owned());
        }
    }
    Ok(within)
}

/// Writes a budget's limit and usage for each unit that it limits, such as tokens or money.
pub(super) fn units(out: &mut Vec<u8>, budget: &BudgetRow) {
    let mut units = Object::new(out);
    for unit in &budget.units {
        let mut out = Object::new(units.value(&unit.name));
        out.number("limit", unit.limit);
        out.number("reserved", unit.reserved);
        out.number("spent", unit.spent);
        out.value("left").extend_from_slice(unit.left().to_string().as_bytes());
        out.end();
    }
    units.end();
}

/// Returns a budget or quota with its revision for `If-Match`, or `None` if it does not exist.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown kind.
pub fn budget_or_quota(rows: &dyn StateRead, kind: &str, tenant: &str, id: &str, with_split: bool) -> Result<Option<KeyAnswer>> {
    let kind = kind_of(kind)?;
    if tenant.len() > 255 {
        return Ok(None);
    }
    let key = row::key::shared(kind, &row::key::tenant_scoped(tenant, id));
    let stored = rows.get(Cf::Key, &key)?;
    let value = if kind == SharedKind::Budget { as_it_applies(rows, tenant, id, stored.is_some())? } else { stored };
    let Some(value) = value else { return Ok(None) };
    let mut json = Vec::new();
    let revision = write(&mut json, rows, kind, (tenant, id), &value, with_split)?;
    Ok(Some(KeyAnswer { json, revision }))
}

/// Returns the encoded row of a named budget with its parent's newest terms, or the row that its first use would create.
fn as_it_applies(rows: &dyn StateRead, tenant: &str, id: &str, is_stored: bool) -> Result<Option<Vec<u8>>> {
    if is_stored && let Some(budget) = row::current_budget(rows, tenant, id)? {
        return Ok(Some(row::encode(&budget)));
    }
    Ok(unused_budget(rows, tenant, id)?.as_ref().map(row::encode))
}

/// Returns one page of budgets or quotas, ordered by name.
///
/// # Errors
/// Returns [`QueryError::Query`] for an unknown kind or a cursor from a different query.
pub fn budgets_or_quotas(rows: &dyn StateRead, query: &NameQuery) -> Result<Page> {
    let kind = kind_of(&query.kind)?;
    query.check_tenant()?;
    let prefix = row::key::shared(kind, &row::key::tenant_scoped(&query.tenant, ""));
    by_name(rows, query, &prefix, |out, id, value| {
        let current = if kind == SharedKind::Budget { as_it_applies(rows, &query.tenant, id, true)? } else { None };
        write(out, rows, kind, (&query.tenant, id), current.as_deref().unwrap_or(value), false).map(|_| ())
    })
}

/// A budget whose period has ended: (tenant, id, revision, period, time zone).
pub type DueBudget = (String, String, u64, String, String);

/// Returns up to `limit` budgets whose period has ended at `wall_us`. A period also counts as ended if its end is more than a
/// month away, which happens when the clock was ahead. The search starts behind the tenant and id in `after`.
pub fn due_budgets(rows: &dyn StateRead, wall_us: u64, after: (&str, &str), limit: usize) -> Result<Vec<DueBudget>> {
    const PERIOD_US_MAX: u64 = 33 * 86_400_000_000;
    let (prefix, mut due) = (row::key::all_shared(SharedKind::Budget), Vec::new());
    let from = [&prefix[..], &row::key::tenant_scoped(after.0, after.1), &[0]].concat();
    rows.scan(Cf::Key, &prefix, &from, &mut |key, value| {
        let budget = row::decode::<BudgetRow>(value).unwrap_or_default();
        let ended = budget.renewal.filter(|renewal| !(wall_us + 1..wall_us + PERIOD_US_MAX).contains(&renewal.due_wall_us));
        if let Some((renewal, (tenant, id))) = ended.zip(row::key::tenant_and_name(&key[prefix.len()..])) {
            due.push((tenant.to_owned(), id.to_owned(), budget.revision, renewal.period, renewal.timezone));
        }
        due.len() < limit
    })?;
    Ok(due)
}

/// Writes a budget or quota as a JSON object and returns its revision.
fn write(
    out: &mut Vec<u8>,
    rows: &dyn StateRead,
    kind: SharedKind,
    (tenant, id): (&str, &str),
    value: &[u8],
    with_split: bool,
) -> Result<u64> {
    let mut object = Object::new(out);
    object.text("id", id);
    object.text("tenant", tenant);
    let (version, revision) = if kind == SharedKind::Budget {
        let row: BudgetRow = row::decode(value)?;
        object.text_or_null("parent", &row.parent);
        units(object.value("units"), &row);
        if !row.each.is_empty() {
            super::task::amounts(object.value("each"), &row.each);
        }
        if row.is_automatic {
            object.boolean("automatic", true);
        }
        if row.is_split {
            object.boolean("split", true);
        }
        if with_split {
            write_split(&mut object, rows, (tenant, id), &row)?;
        }
        if row.limits().iter().chain(&row.each).any(|unit| unit.name == row::MONEY) {
            object.text("currency", &super::cost::currency(rows)?.0);
        }
        object.text("when_exhausted", if row.asks { "ask" } else { "fail" });
        if let Some(renewal) = &row.renewal {
            object.text("period", &renewal.period);
            object.text("timezone", &renewal.timezone);
            object.time("renews_at", renewal.due_wall_us);
        }
        if !row.previous_spent.is_empty() {
            let mut out = Object::new(object.value("previous_spent"));
            for spent in &row.previous_spent {
                out.number(&spent.name, spent.amount);
            }
            out.end();
        }
        if let Some(question) = &row.question {
            let mut out = Object::new(object.value("question"));
            out.number("id", question.revision);
            out.text("unit", &question.unit);
            out.number("missing", question.missing);
            out.time("asked_at", question.asked_wall_us);
            out.end();
        }
        (row.version, row.revision)
    } else {
        let row: QuotaRow = row::decode(value)?;
        object.number("requests_per_minute", row.requests_per_minute);
        object.number("tokens_per_minute", row.tokens_per_minute);
        object.number("concurrency", row.concurrency);
        object.number("running", row.running);
        let is_current = row.minute == meta(rows)?.cluster_us / 60_000_000;
        let mut used = Object::new(object.value("this_minute"));
        used.number("requests", if is_current { row.minute_requests } else { 0 });
        used.number("tokens", if is_current { row.minute_tokens } else { 0 });
        used.end();
        object.time("closed_until", wall_us(rows, row.closed_until_cluster_us)?);
        (row.version, row.revision)
    };
    object.number("version", version);
    object.number("revision", revision);
    object.end();
    Ok(revision)
}

/// Converts a future cluster time to wall time. Returns 0 if the time has passed.
pub(super) fn wall_us(rows: &dyn StateRead, cluster_us: u64) -> Result<u64> {
    let now = meta(rows)?;
    Ok(cluster_us.checked_sub(now.cluster_us).filter(|left_us| *left_us > 0).map_or(0, |left_us| now.wall_us + left_us))
}

/// Returns a task's tenant and the budget that it and its new children spend from. The budget is empty if there is none, and both
/// are empty if the task is unknown.
pub fn task_budget(rows: &dyn StateRead, id: TaskId) -> Result<(String, String)> {
    let task = task_row(rows, id)?.unwrap_or_default();
    Ok((task.tenant, task.sharing.unwrap_or_default().budget))
}

/// Writes the constraint that keeps a ready task out of the queue, or `null` if there is none.
pub(super) fn held_back(out: &mut Vec<u8>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let why = HeldBack::try_from(task.held_back).unwrap_or(HeldBack::Not);
    if why == HeldBack::Not {
        out.extend_from_slice(b"null");
        return Ok(());
    }
    let mut object = Object::new(out);
    object.text("constraint", why.name());
    object.text("name", &BudgetId(&task.held_back_by).name().replace('\n', ", "));
    if why == HeldBack::Budget {
        let budget = find_budget(rows, &task.tenant, &task.held_back_by)?;
        let to_reserve = task.to_reserve();
        let needs = |name: &str| to_reserve.iter().find(|amount| amount.name == name).map_or(0, |amount| amount.amount);
        if let Some(unit) = budget.units.iter().find(|unit| i128::from(needs(&unit.name)) > unit.left()) {
            object.text("unit", &unit.name);
            object.number("needs", needs(&unit.name));
            object.value("has").extend_from_slice(unit.left().to_string().as_bytes());
            if unit.name == row::MONEY {
                object.text("currency", &super::cost::currency(rows)?.0);
            }
        }
    }
    object.end();
    Ok(())
}

#[cfg(test)]
mod tests {
    use codec::command::Amount;
    use codec::row::{BudgetUnit, MetaRow, Reservation, Status, encode};
    use serde_json::json;

    use super::super::testing::{Rows, parsed, task_id};
    use super::*;

    fn budget(limit: u64, reserved: u64, spent: u64) -> Vec<u8> {
        let unit = BudgetUnit { name: "tokens".into(), limit, reserved, spent, since_revision: 1 };
        encode(&BudgetRow { units: vec![unit], revision: 7, version: 2, ..BudgetRow::default() })
    }

    fn put(rows: &mut Rows, kind: SharedKind, id: &str, value: Vec<u8>) {
        rows.put(Cf::Key, row::key::shared(kind, &row::key::tenant_scoped("default", id)), value);
    }

    #[test]
    fn budgets_and_quotas_are_shown_and_listed_by_name() {
        let mut rows = Rows::default();
        rows.put(Cf::Meta, Vec::new(), encode(&MetaRow { cluster_us: 1_000, wall_us: 9_000_000, ..MetaRow::default() }));
        put(&mut rows, SharedKind::Budget, "b", budget(10, 4, 8));
        put(&mut rows, SharedKind::Budget, "a", budget(10, 0, 0));
        put(&mut rows, SharedKind::Quota, "q", encode(&QuotaRow { closed_until_cluster_us: 2_001_000, ..QuotaRow::default() }));
        let b = budget_or_quota(&rows, "budget", "default", "b", false).expect("read").expect("there");
        let units = json!({"tokens": {"limit": 10, "reserved": 4, "spent": 8, "left": -2}});
        assert_eq!((b.revision, &parsed(&b.json)["units"]), (7, &units));
        let query = NameQuery { kind: "budget".into(), tenant: "default".into(), limit: 1, ..NameQuery::default() };
        let first = budgets_or_quotas(&rows, &query).expect("page");
        let rest = budgets_or_quotas(&rows, &NameQuery { cursor: first.next_cursor.clone(), ..query }).expect("page");
        assert_eq!((&parsed(&first.items)[0]["id"], &parsed(&rest.items)[0]["id"]), (&json!("a"), &json!("b")));
        assert_eq!(rest.next_cursor, None);
        let q = budget_or_quota(&rows, "quota", "default", "q", false).expect("read").expect("there");
        assert_eq!(parsed(&q.json)["closed_until"], json!("1970-01-01T00:00:11.000000Z"));
        assert!(budget_or_quota(&rows, "nothing", "default", "q", false).is_err());
    }

    /// The budget has 400 tokens left and the task needs 2,000. The explanation must show both numbers.
    #[test]
    fn a_held_back_task_shows_what_its_budget_lacks() {
        let mut rows = Rows::default();
        put(&mut rows, SharedKind::Budget, "b1", budget(1_000, 600, 0));
        let task = TaskRow {
            held_back: HeldBack::Budget as i32,
            held_back_by: "b1".into(),
            cost_estimate: vec![Amount { name: "tokens".into(), amount: 2_000 }],
            reservation: Some(Reservation { budgets: vec!["b1".into()], ..Reservation::default() }.into()),
            ..rows.plain_task(1, Status::Ready)
        };
        let mut out = Vec::new();
        held_back(&mut out, &rows, &task).expect("read");
        assert_eq!(parsed(&out), json!({"constraint": "budget", "name": "b1", "unit": "tokens", "needs": 2000, "has": 400}));
        assert_eq!(task_budget(&rows, task_id(1)).expect("read"), (String::new(), String::new()));
    }
}
