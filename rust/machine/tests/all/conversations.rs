//! Tests the parts of users' sessions that need many rows: deletion in portions, the tenant's limit and references to blobs.

use codec::Refusal;
use machine::limits::RETENTION_ITEMS_MAX;

use crate::common::conversations::{conversation, items};
use crate::common::{blobs, id};
use crate::script::Scenario;

fn run(scenario: &mut Scenario, line: &str) -> codec::Outcome {
    let body = scenario.line(line);
    scenario.cluster.run(vec![body]).outcomes.remove(0)
}

fn turn(scenario: &mut Scenario, update: &str) {
    let name = format!("t{}", scenario.names.len());
    for line in [format!("submit {name} session=s"), format!("assign {name} a"), format!("complete {name} {update}")] {
        assert!(run(scenario, &line).is_accepted(), "{line}");
    }
}

fn with_turns(count: usize, update: &str) -> Scenario {
    let mut scenario = Scenario::new();
    run(&mut scenario, "agent a");
    (0..count).for_each(|_| turn(&mut scenario, update));
    scenario
}

fn code(outcome: codec::Outcome) -> String {
    outcome.reason.unwrap_or_default().code
}

#[test]
fn retention_finishes_an_interrupted_deletion() {
    let mut scenario = with_turns(RETENTION_ITEMS_MAX + 1, "append=1,2 state=3");
    assert!(!run(&mut scenario, "drop-session s").succeeded);
    assert_eq!(code(run(&mut scenario, "submit late session=s")), "session_deleting");
    for _ in 0..3 {
        assert!(conversation(&scenario.cluster, "s").is_some());
        scenario.cluster.check();
        run(&mut scenario, "expire-sessions never");
    }
    assert_eq!((conversation(&scenario.cluster, "s"), scenario.cluster.rows.tasks().count()), (None, 0));
    turn(&mut scenario, "append=4");
    assert_eq!(items(&scenario.cluster, "s"), ["4"]);
    scenario.cluster.check();
}

#[test]
fn removed_items_disappear_at_once_and_their_rows_later() {
    let mut scenario = with_turns(3, &format!("append={}", ["1"; 1_000].join(",")));
    turn(&mut scenario, "drop=1500 keep=1 append=2");
    turn(&mut scenario, "append=33");
    assert_eq!(items(&scenario.cluster, "s"), ["1", "2", "33"]);
    assert!(conversation(&scenario.cluster, "s").expect("a row").bytes > 2_000);
    for _ in 0..3 {
        scenario.cluster.check();
        run(&mut scenario, "expire-sessions never");
    }
    assert_eq!(conversation(&scenario.cluster, "s").expect("a row").bytes, "s1233".len() as u64);
    scenario.cluster.check();
}

#[test]
fn a_session_that_is_used_after_the_scan_does_not_expire() {
    let mut scenario = with_turns(1, "append=1");
    run(&mut scenario, "wait 5000");
    let outdated = scenario.line("expire-sessions 1000");
    turn(&mut scenario, "append=2");
    scenario.cluster.run(vec![outdated]);
    assert_eq!(items(&scenario.cluster, "s"), ["1", "2"]);
}

#[test]
fn retention_postpones_a_session_whose_turn_is_needed() {
    let mut scenario = with_turns(1, "append=1");
    for line in ["submit reader after=t0", "wait 5000", "expire-sessions 1000"] {
        assert!(run(&mut scenario, line).is_accepted(), "{line}");
    }
    assert_eq!(scenario.line("expire-sessions 1000").name(), "clock_advance");
    turn(&mut scenario, "append=2");
    assert_eq!(items(&scenario.cluster, "s"), ["1", "2"]);
    scenario.cluster.check();
}

#[test]
fn a_full_tenant_completes_its_turn_and_cannot_submit_another() {
    let mut scenario = with_turns(0, "");
    assert!(run(&mut scenario, r#"document tenant default {"max_bytes":100}"#).is_accepted());
    turn(&mut scenario, &format!("append={}", "1".repeat(500)));
    assert_eq!(run(&mut scenario, "submit more").refusal(), Refusal::TenantLimit);
    assert!(run(&mut scenario, "drop-session s").succeeded);
    assert!(run(&mut scenario, "submit more").is_accepted());
}

#[test]
fn a_blob_is_kept_while_an_item_or_the_state_refers_to_it() {
    let mut scenario = with_turns(0, "");
    blobs::store(&mut scenario.cluster, 1);
    let reference = String::from_utf8(blobs::reference(1)).expect("text");
    let count = |scenario: &Scenario| blobs::blob(&scenario.cluster, 1).expect("a blob").references;
    turn(&mut scenario, &format!("append={reference},{reference} state={reference}"));
    run(&mut scenario, "forget");
    assert_eq!((scenario.cluster.row(id(1)), count(&scenario)), (None, 3));
    turn(&mut scenario, "keep=1 state=1");
    assert_eq!(count(&scenario), 1);
    run(&mut scenario, "drop-session s");
    assert_eq!(count(&scenario), 0);
    scenario.cluster.check();
}
