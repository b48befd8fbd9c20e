//! Tests the parts of cost limits that scenarios cannot show: machine versions and shares.

use codec::Refusal;
use codec::command::*;
use codec::document::DocumentKind;

use crate::common::budgets::{amounts, put_budget};
use crate::common::{Cluster, id, spec, submit};

fn task(number: u64, budget: &str, max_cost: &str, estimate: &str) -> Body {
    let sharing = Sharing { budget: budget.into(), max_cost: amounts(max_cost), ..Sharing::default() };
    submit(TaskSpec { sharing: Some(sharing.into()), cost_estimate: amounts(estimate), ..spec(id(number)) })
}

fn refusal(cluster: &mut Cluster, body: Body) -> Refusal {
    cluster.run(vec![body]).outcomes[0].refusal()
}

fn settings(json: &str) -> Body {
    Body::PutDocument(PutDocument { kind: DocumentKind::Settings as i32, value: json.into(), ..PutDocument::default() })
}

fn error_message(cluster: &Cluster, number: u64) -> String {
    cluster.row(id(number)).expect("a task").error.expect("an error").message
}

#[test]
fn estimates_are_optional_and_errors_are_reworded_from_machine_version_9() {
    let mut cluster = Cluster::of_version(8);
    cluster.run(vec![put_budget("b", "money:500000", ""), settings(r#"{"currency": "EUR"}"#)]);
    assert_eq!(refusal(&mut cluster, task(1, "b", "", "")), Refusal::CostEstimateNeeded);
    cluster.run(vec![task(2, "b", "", "money:600125")]);
    assert_eq!(error_message(&cluster, 2), "the budget b has 500000 money left, 600125 are needed");

    cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 9 })]);
    cluster.run(vec![task(1, "b", "", ""), task(3, "b", "", "money:600125")]);
    assert!(cluster.row(id(1)).expect("a task").admitted);
    assert_eq!(
        error_message(&cluster, 3),
        "the budget b has 0.50 EUR left, which is less than the estimate of 0.600125 EUR. Retry the task with a higher limit"
    );
    cluster.check();
}

#[test]
fn cost_limits_do_not_use_the_share_of_budgets_and_cannot_be_named() {
    let mut cluster = Cluster::new();
    cluster.run(vec![settings(r#"{"shares": {"budgets": 1}}"#)]);
    cluster.run((1..=3).map(|number| task(number, "", "money:1", "")).collect());
    assert!(cluster.row(id(3)).expect("a task").admitted);
    assert_eq!(refusal(&mut cluster, put_budget("b", "money:1", "")), Refusal::None);
    assert_eq!(refusal(&mut cluster, task(4, &codec::row::BudgetId::of_task(id(1)), "", "")), Refusal::UnknownBudget);
    cluster.check();
}

#[test]
fn a_task_waits_for_its_deleted_budget_from_machine_version_11() {
    for version in [10, 11] {
        let mut cluster = Cluster::of_version(version);
        cluster.run(vec![put_budget("b", "money:10", ""), task(1, "b", "", "money:6"), task(2, "b", "", "money:6")]);
        let tenant = crate::common::budgets::TENANT.into();
        cluster.run(vec![Body::DeleteBudget(DeleteBudget { tenant, id: "b".into(), condition: None })]);
        cluster.run(vec![put_budget("b", "money:20", "")]);
        let row = cluster.row(id(2)).expect("a task");
        assert_eq!((row.admitted, row.error.is_some()), (version == 11, version == 10));
        cluster.check();
    }
}
