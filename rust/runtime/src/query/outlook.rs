//! Estimates, for tasks that have not been submitted yet, which agents could run them and how long recent tasks of their type
//! took. Any node can compute this from its own state.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{EventKind, StateRead, Status, index};

use super::capacity::{Kind, capacities};
use super::cost::{Sums, add_cost};
use super::json::{self, Object};
use super::search::{Search, TaskQuery};
use super::{Metered, Result, meta, task_row};

/// Maximum number of past runs reported for one task type.
const RUNS_MAX: usize = 64;
/// To find past runs of the requested task types, this many of the most recently created completed tasks are scanned first.
const COMPLETED_SEEN_MAX: usize = 1_024;
/// If most recent tasks are still waiting, past runs are taken from the tasks that ended within the shortest of these periods
/// that has enough of them.
const ENDED_WINDOWS_US: [u64; 3] = [10_000_000, 600_000_000, 86_400_000_000];
/// Maximum number of recent tasks of one type that are scanned if no past run of that type was found among the latest completed
/// tasks.
const TYPE_SEEN_MAX: usize = 256;
/// Maximum number of rows read in one call to find past runs. Task types that are not reached within this limit are shown without
/// past runs.
const HISTORY_ROWS_MAX: usize = 4_096;

/// The most recent completed attempts of one task type.
#[derive(Default)]
struct History {
    /// The duration in µs of each task's last attempt and its size hint, newest first.
    runs: Vec<(u64, u64)>,
    /// Time in µs from each task's assignment to its start.
    transfers: Vec<u64>,
    /// For each cost unit, such as tokens, the amounts that the recent tasks of this type reported.
    costs: BTreeMap<String, Vec<u64>>,
    /// The sum of what those tasks have spent in all their attempts and steps.
    spent: Sums,
}

/// A task type's cost in a unit, such as tokens, is predicted only if at least this many past tasks reported that unit.
const COSTS_MIN: usize = 3;

/// Returns the 90th percentile of the costs.
fn high(costs: &[u64]) -> u64 {
    let mut costs = costs.to_vec();
    costs.sort_unstable();
    costs[(costs.len() * 9).div_ceil(10) - 1]
}

/// Returns a JSON array with one object for each item of `kinds` (a task type and its requirements), in order. Each object has
/// these fields:
///
/// * `agents`: the number of agents that are up and could run such a task when idle.
/// * `at_once`: the number of such tasks that these agents could run at the same time.
/// * `runs`: completed attempts as `[µs, size hint]`, newest first.
/// * `transfer_us`: the median time to deliver such a task and its inputs to an agent, or 0 without history.
/// * `cost`: for each cost unit, such as tokens, the 90th percentile of what past tasks cost.
/// * `mean_cost`: for each cost unit, the mean of what past tasks spent, including their steps and earlier attempts.
///
/// Only agents that may work for the tenant count. The last four fields depend only on the task type, so they appear only in the
/// first object for each type.
pub fn outlook(rows: &dyn StateRead, tenant: &str, kinds: &[Kind]) -> Result<Vec<u8>> {
    let capacities = capacities(rows, tenant, kinds)?;
    let mut histories: BTreeMap<&str, History> = kinds.iter().map(|(task_type, _)| (&**task_type, History::default())).collect();
    let completed = recently_completed(rows, tenant)?;
    let metered = Metered::new(rows, HISTORY_ROWS_MAX);
    metered.unless_exhausted(read_histories(&metered, tenant, completed, &mut histories))?;
    let mut out = Vec::new();
    json::array(&mut out, kinds.iter().zip(capacities), |out, ((task_type, _), capacity)| {
        let mut object = Object::new(out);
        object.number("agents", capacity.agents);
        object.number("at_once", capacity.at_once);
        if let Some(history) = histories.remove(&**task_type) {
            write_history(&mut object, history);
        }
        object.end();
    });
    Ok(out)
}

fn write_history(object: &mut Object<'_>, mut history: History) {
    let runs = object.value("runs");
    json::array(runs, &history.runs, |out, (us, size)| out.extend_from_slice(format!("[{us},{size}]").as_bytes()));
    history.transfers.sort_unstable();
    object.number("transfer_us", history.transfers.get(history.transfers.len() / 2).copied().unwrap_or(0));
    let mut cost = Object::new(object.value("cost"));
    for (unit, costs) in history.costs.iter().filter(|(_, costs)| costs.len() >= COSTS_MIN) {
        cost.number(unit, high(costs));
    }
    cost.end();
    let mut mean = Object::new(object.value("mean_cost"));
    if history.runs.len() >= COSTS_MIN {
        history.spent.iter().for_each(|(unit, sum)| mean.number(unit, sum / history.runs.len() as u64));
    }
    mean.end();
}

/// Returns the tenant's newest completed tasks. If a long backlog of newer tasks hides them, it returns tasks that have just
/// ended instead, which can have any tenant and any status.
fn recently_completed(rows: &dyn StateRead, tenant: &str) -> Result<Vec<TaskId>> {
    let status = Some(Status::Completed.name().to_owned());
    let query = TaskQuery { tenant: tenant.to_owned(), status, ..TaskQuery::default() };
    let (mut ids, are_hidden) = Search::new(rows, &query)?.newest_ids(COMPLETED_SEEN_MAX)?;
    for window_us in ENDED_WINDOWS_US {
        if !are_hidden || ids.len() >= RUNS_MAX {
            break;
        }
        let (start, mut ended) = (index::by_end(meta(rows)?.wall_us.saturating_sub(window_us), TaskId::default()), Vec::new());
        index::scan_keys(rows, &[index::BY_END], &start, &mut |key| {
            ended.extend(index::plain_id_at_end(key).filter(|id| !ids.contains(id)));
            ids.len() + ended.len() < COMPLETED_SEEN_MAX
        })?;
        ids.extend(ended.into_iter().rev());
    }
    Ok(ids)
}

fn read_histories(
    rows: &dyn StateRead,
    tenant: &str,
    completed: Vec<TaskId>,
    histories: &mut BTreeMap<&str, History>,
) -> Result<()> {
    take_runs(rows, tenant, completed, histories)?;
    let unseen: BTreeSet<&str> = histories.iter().filter(|(_, history)| history.runs.is_empty()).map(|(name, _)| *name).collect();
    // With many types, read fewer rows for each, so that more types fit within the work limit.
    let limit = ((HISTORY_ROWS_MAX - COMPLETED_SEEN_MAX) / 2 / unseen.len().max(1)).clamp(2 * COSTS_MIN, TYPE_SEEN_MAX);
    unseen.into_iter().try_for_each(|task_type| {
        let query = TaskQuery { tenant: tenant.to_owned(), task_type: Some(task_type.to_owned()), ..TaskQuery::default() };
        take_runs(rows, tenant, Search::new(rows, &query)?.newest_ids(limit)?.0, histories)
    })
}

fn take_runs(rows: &dyn StateRead, tenant: &str, ids: Vec<TaskId>, histories: &mut BTreeMap<&str, History>) -> Result<()> {
    for id in ids {
        let Some(task) = task_row(rows, id)?.filter(|task| task.status() == Status::Completed && task.tenant == tenant) else {
            continue;
        };
        // Skip tasks that had children: their completion time is that of their last child, not of their own attempt.
        if task.started_wall_us == 0 || task.join.is_some() {
            continue;
        }
        let Some(history) = histories.get_mut(&*task.task_type).filter(|history| history.runs.len() < RUNS_MAX) else { continue };
        history.runs.push((task.completed_wall_us.saturating_sub(task.started_wall_us), task.size_hint));
        let assigned = task.timeline.iter().rfind(|event| event.kind == EventKind::TaskAssigned as i32);
        history.transfers.extend(assigned.map(|event| task.started_wall_us.saturating_sub(event.wall_us)));
        add_cost(&mut history.spent, &task);
        for cost in &task.cost {
            history.costs.entry(cost.name.clone()).or_default().push(cost.amount);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use codec::command::{Amount, CapabilityNeed, Label, Requirements};
    use codec::row::{self, AgentRow, AgentStatus, TaskRow, TimelineEvent};
    use serde_json::json;

    use super::super::testing::{CREATED_US, Rows, parsed, task_id};
    use super::*;

    #[test]
    fn completed_tasks_are_found_behind_a_long_backlog() {
        let mut rows = Rows::default();
        rows.put_task(task_id(1), &rows.plain_task(1, Status::Completed));
        rows.put(row::Cf::Index, index::by_end(CREATED_US, task_id(1)), Vec::new());
        for number in 1_000..50_000_u128 {
            rows.put_task(TaskId(number.to_be_bytes()), &rows.plain_task(2, Status::Ready));
        }
        assert_eq!(recently_completed(&rows, "default").expect("read"), [task_id(1)]);
    }

    fn amount(name: &str, amount: u64) -> Amount {
        Amount { name: name.into(), amount }
    }

    /// Agent `a` has three slots, `b` lacks the required level, `c` is lost, and `d` accepts only other types. Only `a` counts.
    #[test]
    fn only_agents_that_could_run_the_task_are_counted() {
        let mut rows = Rows::default();
        let agent = |level, slots| AgentRow {
            capabilities: vec![amount("nlp", level)],
            resources: vec![amount("slots", slots)],
            ..AgentRow::default()
        };
        rows.put_agent("a", &agent(8_000, 3));
        rows.put_agent("b", &agent(6_000, 9));
        rows.put_agent("c", &AgentRow { status: AgentStatus::Lost as i32, ..agent(9_000, 9) });
        rows.put_agent("d", &AgentRow { task_types: vec!["other".into()], ..agent(9_000, 9) });
        let needs = Requirements {
            capabilities: vec![CapabilityNeed { dimension: "nlp".into(), min_bp: 7_000, weight_milli: 1_000 }],
            resources: vec![amount("slots", 1)],
            ..Requirements::default()
        };
        let kinds = [("t".to_owned(), needs.clone()), ("other".to_owned(), needs)];
        let found = parsed(&outlook(&rows, "default", &kinds).expect("read"));
        assert_eq!(
            found,
            json!([
                {"agents": 1, "at_once": 3, "runs": [], "transfer_us": 0, "cost": {}, "mean_cost": {}},
                {"agents": 2, "at_once": 12, "runs": [], "transfer_us": 0, "cost": {}, "mean_cost": {}},
            ])
        );
    }

    /// Only the first task counts. The second is still running, the third is a parent, and the fourth has another type.
    #[test]
    fn runs_include_only_completed_attempts() {
        let mut rows = Rows::default();
        let done = |number, run_us| {
            let started_wall_us = CREATED_US + 100;
            let row = Rows::default().plain_task(number, Status::Completed);
            let assigned = TimelineEvent {
                kind: EventKind::TaskAssigned as i32,
                wall_us: started_wall_us - u64::from(number),
                ..TimelineEvent::default()
            };
            let timeline = vec![assigned];
            TaskRow { started_wall_us, completed_wall_us: started_wall_us + run_us, size_hint: 7, timeline, ..row }
        };
        rows.put_task(task_id(1), &done(1, 5));
        rows.put_task(task_id(2), &TaskRow { status: Status::Running as i32, ..done(2, 0) });
        rows.put_task(task_id(3), &TaskRow { join: Some(codec::command::Join::default()), ..done(3, 9) });
        rows.put_task(task_id(4), &TaskRow { task_type: "u".into(), ..done(4, 6) });
        let found = parsed(&outlook(&rows, "default", &[("t".into(), Requirements::default())]).expect("read"));
        assert_eq!((&found[0]["runs"], &found[0]["transfer_us"]), (&json!([[5, 7]]), &json!(1)));
    }

    #[test]
    fn the_tasks_of_a_type_are_read_once_for_all_its_kinds() {
        let mut rows = Rows::default();
        (1..=200).for_each(|number| rows.put_task(task_id(number), &Rows::default().plain_task(number, Status::Ready)));
        let shard = |number: u32| vec![Label { key: "shard".into(), value: number.to_string() }];
        let kind = |number| ("t".into(), Requirements { labels: shard(number), ..Requirements::default() });
        let kinds: Vec<Kind> = (0..1_000).map(kind).collect();
        let found = parsed(&outlook(&Metered::new(&rows, 300), "default", &kinds).expect("within the allowance"));
        assert_eq!((&found[0]["runs"], &found[999]), (&json!([]), &json!({"agents": 0, "at_once": 0})));
    }

    /// Ten tasks cost 1 to 10 tokens, so the 90th percentile is 9. The unit `calls` has only two samples, which is too few.
    #[test]
    fn the_cost_of_a_type_is_estimated_per_unit() {
        let mut rows = Rows::default();
        for number in 1..=10 {
            let mut row = Rows::default().plain_task(number, Status::Completed);
            (row.started_wall_us, row.completed_wall_us) = (CREATED_US + 100, CREATED_US + 200);
            row.cost = vec![amount("tokens", number.into())];
            if number < 3 {
                row.cost.push(amount("calls", 1));
            }
            rows.put_task(task_id(number), &row);
        }
        let found = parsed(&outlook(&rows, "default", &[("t".into(), Requirements::default())]).expect("read"));
        assert_eq!(found[0]["cost"], json!({"tokens": 9}));
    }
}
