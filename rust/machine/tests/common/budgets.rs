//! Test helpers that build commands for budgets and quotas, and check their invariants after every log entry.

use std::collections::BTreeMap;

use codec::command::*;
use codec::row::{self, BudgetRow, BudgetSplitRow, Cf, QuotaRow, SharedKind, TaskRow, key};

use super::Cluster;

pub const TENANT: &str = "default";

/// Parses a list of amounts such as `tokens:5,calls:1`.
pub fn amounts(text: &str) -> Vec<Amount> {
    let pairs = text.split(',').filter_map(|pair| pair.split_once(':'));
    pairs.map(|(name, amount)| Amount { name: name.into(), amount: amount.parse().expect("an amount") }).collect()
}

pub fn put_budget(id: &str, limits: &str, parent: &str) -> Body {
    Body::PutBudget(budget(id, limits, parent))
}

pub fn budget(id: &str, limits: &str, parent: &str) -> PutBudget {
    let (tenant, id, parent) = (TENANT.into(), id.into(), parent.into());
    PutBudget { tenant, id, limits: amounts(limits), parent, ..PutBudget::default() }
}

/// Returns the commands that create the budgets and quotas at the start of a random history.
pub fn first() -> Vec<Body> {
    let quota = |id: &str| {
        Body::PutQuota(PutQuota {
            tenant: TENANT.into(),
            id: id.into(),
            tokens_per_minute: 60,
            concurrency: 2,
            ..PutQuota::default()
        })
    };
    vec![put_budget("whole", "tokens:30", ""), put_budget("part", "tokens:15", "whole"), quota("q0"), quota("q1")]
}

/// Returns a `Sharing` with the given budget and quotas, or `None` if both are empty.
pub fn sharing(budget: &str, quotas: &[&str]) -> Option<Sharing> {
    let quotas = quotas.iter().map(|quota| (*quota).to_owned()).collect();
    let sharing = Sharing { budget: budget.into(), quotas, ..Sharing::default() };
    (sharing != Sharing::default()).then_some(sharing)
}

/// Returns all rows of one kind, by id.
pub fn rows_of<M: codec::Message + Default>(cluster: &Cluster, kind: SharedKind) -> BTreeMap<String, M> {
    let prefix = key::all_shared(kind);
    let rows = cluster.rows.family(Cf::Key).filter(|(key, _)| key.starts_with(&prefix));
    let named = rows.map(|(key, value)| {
        let (_, id) = key::tenant_and_name(&key[prefix.len()..]).expect("a name");
        (id.to_owned(), row::decode(value).expect("a row"))
    });
    named.collect()
}

/// Checks that each budget's reserved amounts and each quota's running count match the tasks and steps that use them. Only a task
/// that is ready or held by an agent may have a reservation or a quota.
pub fn check(cluster: &Cluster) {
    check_splits(cluster);
    let tasks: Vec<TaskRow> = cluster.rows.tasks().map(|(_, row)| row).collect();
    for row in &tasks {
        let in_play = row.status().held() || row.status() == row::Status::Ready;
        assert!(
            in_play || (!row.admitted && row.reservation.is_none() && row.quota.is_empty()),
            "a {:?} task still has a reservation or a quota",
            row.status()
        );
        assert!(
            row.admitted || row.reservation.is_none() && row.quota.is_empty(),
            "a task has a reservation or a quota but was not admitted"
        );
    }
    let calls = || tasks.iter().flat_map(|row| &row.steps).flat_map(|steps| &steps.open);
    for (id, budget) in rows_of::<BudgetRow>(cluster, SharedKind::Budget) {
        assert!(
            budget.question.is_none() || (budget.asks && !budget.declined),
            "the budget {id} has a question although it may not ask one"
        );
        for unit in &budget.units {
            let reservations = tasks.iter().filter_map(|row| row.reservation.as_deref());
            let reservations = reservations.chain(calls().filter_map(|call| call.reservation.as_ref()));
            let own = reservations.filter(|r| r.budgets.contains(&id) && r.revision >= unit.since_revision);
            let reserved: u64 = own.flat_map(|r| &r.amounts).filter(|a| a.name == unit.name).map(|a| a.amount).sum();
            assert_eq!(unit.reserved, reserved, "{} reserved of {id}", unit.name);
        }
    }
    for (id, quota) in rows_of::<QuotaRow>(cluster, SharedKind::Quota) {
        let running = tasks.iter().filter(|row| row.quota == id && row.quota_revision == quota.create_revision).count();
        let calls = calls()
            .filter(|call| call.is_running && !call.borrows && call.quota == id && call.quota_revision == quota.create_revision);
        assert_eq!(quota.running, (running + calls.count()) as u64, "tasks and steps with {id}");
    }
}

/// Checks that no split exceeds its total, or outlives its budget.
fn check_splits(cluster: &Cluster) {
    let mut splits = rows_of::<BudgetSplitRow>(cluster, SharedKind::BudgetSplit);
    for (id, budget) in rows_of::<BudgetRow>(cluster, SharedKind::Budget).iter().filter(|(_, budget)| budget.has_split_row) {
        let mut split = splits.remove(id).expect("a split");
        split.keep_units_of(budget);
        for unit in &budget.units {
            let amounts = split.current.iter().flat_map(|line| &line.spent).filter(|spent| spent.name == unit.name);
            assert!(amounts.map(|spent| spent.amount).sum::<u64>() <= unit.spent, "the split of {id} exceeds its total");
        }
    }
    assert!(splits.is_empty(), "a split has outlived its budget");
}
