//! Tests automatic budgets in numbers that one command cannot update, and the limits on their number.

use codec::Refusal;
use codec::command::{Body, RaiseVersion};
use codec::row::{BudgetRow, HeldBack, SharedKind, current_budget};
use machine::limits::BUDGETS_PORTION;

use crate::common::Cluster;
use crate::common::budgets::{TENANT, rows_of};
use crate::script::Scenario;

fn run(scenario: &mut Scenario, line: &str) -> codec::Outcome {
    let body = scenario.line(line);
    scenario.cluster.run(vec![body]).outcomes.remove(0)
}

fn accept(scenario: &mut Scenario, lines: &str) {
    for line in lines.split('|').map(str::trim) {
        assert!(run(scenario, line).is_accepted(), "{line}");
    }
}

/// Returns a cluster in which two portions of budgets come before `plan/z`, which has reserved 8 of its 10 tokens.
fn with_customers() -> Scenario {
    let mut scenario = Scenario::new();
    accept(&mut scenario, "budget plan tokens:1000 each=tokens:10 asks | submit last budget=plan/z cost=tokens:8");
    let submits = (0..2 * BUDGETS_PORTION).map(|at| scenario.line(&format!("submit t{at} budget=plan/c{at}"))).collect();
    scenario.cluster.run(submits);
    scenario
}

/// Runs the due timers, and returns the number of commands that this took.
fn finish(scenario: &mut Scenario) -> usize {
    let cluster = &mut scenario.cluster;
    for commands in 0..100 {
        let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100) else {
            cluster.check();
            return commands;
        };
        cluster.run(vec![Body::Expire(due)]);
    }
    panic!("the timers never end");
}

fn limit_and_reserved(scenario: &Scenario) -> Option<(u64, u64)> {
    let row = current_budget(&scenario.cluster.rows, TENANT, "plan/z").expect("the row can be read")?;
    Some((row.units[0].limit, row.units[0].reserved))
}

fn held_back(scenario: &mut Scenario, name: &str) -> HeldBack {
    let id = scenario.task(name);
    scenario.cluster.row(id).expect("a task").held_back()
}

#[test]
fn a_lower_limit_binds_a_customer_whose_row_is_not_rewritten_yet() {
    let mut scenario = with_customers();
    accept(&mut scenario, "budget plan tokens:1000 each=tokens:9 asks");
    assert_eq!(rows_of::<BudgetRow>(&scenario.cluster, SharedKind::Budget)["plan/z"].units[0].limit, 10);
    assert_eq!(limit_and_reserved(&scenario), Some((9, 8)));
    accept(&mut scenario, "submit more budget=plan/z cost=tokens:2");
    assert_eq!(held_back(&mut scenario, "more"), HeldBack::Budget);
    assert_eq!(finish(&mut scenario), 2);
    let rows = rows_of::<BudgetRow>(&scenario.cluster, SharedKind::Budget);
    assert!(rows.values().filter(|row| row.is_automatic).all(|row| row.units[0].limit == 9));
}

#[test]
fn changes_in_quick_succession_keep_a_raise_and_wake_the_waiting_task() {
    let mut scenario = with_customers();
    accept(&mut scenario, "submit more budget=plan/z cost=tokens:20 | raise plan/z by=tokens:3");
    accept(&mut scenario, "budget plan tokens:1000 each=tokens:5 asks | budget plan tokens:1000 each=tokens:30 asks");
    assert_eq!(limit_and_reserved(&scenario), Some((33, 8)));
    finish(&mut scenario);
    assert_eq!(limit_and_reserved(&scenario), Some((33, 28)));
    assert_eq!(scenario.cluster.machine.budget_questions().count(), 0);
}

#[test]
fn a_unit_that_was_removed_and_added_again_starts_from_nothing() {
    let mut scenario = with_customers();
    accept(&mut scenario, "budget plan tokens:1000 each=calls:5 | cancel last | budget plan tokens:1000 each=tokens:10");
    assert_eq!(limit_and_reserved(&scenario), Some((10, 0)));
    finish(&mut scenario);
}

#[test]
fn a_deleted_parent_takes_its_customers_along_even_if_it_is_created_again() {
    let mut scenario = with_customers();
    accept(&mut scenario, "drop-budget plan");
    assert_eq!(run(&mut scenario, "submit orphan budget=plan/z").refusal(), Refusal::UnknownBudget);
    accept(&mut scenario, "budget plan tokens:1000 each=tokens:20");
    assert_eq!(limit_and_reserved(&scenario), None);
    accept(&mut scenario, "submit new budget=plan/z cost=tokens:1 | cancel last");
    finish(&mut scenario);
    assert_eq!(limit_and_reserved(&scenario), Some((20, 1)));
    assert_eq!(rows_of::<BudgetRow>(&scenario.cluster, SharedKind::Budget).len(), 2);
}

#[test]
fn each_limit_on_the_number_of_customers_applies() {
    for document in
        [r#"tenant default {"shares":{"automatic_budgets":2}}"#, r#"settings settings {"limits":{"automatic_budgets":2}}"#]
    {
        let mut scenario = Scenario::new();
        accept(&mut scenario, &format!("document {document} | budget plan tokens:9 each=tokens:1"));
        accept(&mut scenario, "submit a budget=plan/a | submit b budget=plan/b");
        assert!(!run(&mut scenario, "submit c budget=plan/c").is_accepted(), "{document}");
        accept(&mut scenario, "budget own tokens:1 | drop-budget plan/a | submit d budget=plan/d");
        scenario.cluster.check();
    }
}

#[test]
fn the_share_of_budgets_stops_counting_automatic_budgets_with_version_15() {
    for document in
        [r#"tenant default {"shares":{"budgets":3}}"#, r#"settings settings {"shares":{"budgets":3,"automatic_budgets":9}}"#]
    {
        let mut scenario = Scenario { cluster: Cluster::of_version(14), ..Scenario::new() };
        accept(&mut scenario, &format!("document {document} | budget plan tokens:9 each=tokens:1"));
        accept(&mut scenario, "submit a budget=plan/a | submit b budget=plan/b");
        assert!(!run(&mut scenario, "submit c budget=plan/c").is_accepted(), "{document}");
        assert!(!run(&mut scenario, "budget own tokens:1").is_accepted(), "{document}");

        scenario.cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 15 })]);
        accept(&mut scenario, "submit d budget=plan/d | budget second tokens:1 | budget third tokens:1");
        assert!(!run(&mut scenario, "budget fourth tokens:1").is_accepted(), "{document}");
        accept(&mut scenario, "submit e budget=plan/e");
        scenario.cluster.check();
    }
}
