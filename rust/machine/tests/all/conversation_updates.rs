//! Tests the changes that clients make to sessions: updates, held items, titles and forced deletions.

use codec::Refusal;
use codec::row::{ConversationRow, Status};

use crate::common::conversations::{conversation, held, items};
use crate::common::{blobs, id};
use crate::script::Scenario;

fn outcome(scenario: &mut Scenario, line: &str) -> codec::Outcome {
    let body = scenario.line(line);
    let outcome = scenario.cluster.run(vec![body]).outcomes.remove(0);
    scenario.cluster.check();
    outcome
}

fn accept(scenario: &mut Scenario, lines: &str) {
    for line in lines.split(" | ") {
        let outcome = outcome(scenario, line);
        assert!(outcome.is_accepted(), "{line}: {outcome:?}");
    }
}

fn reason(scenario: &mut Scenario, line: &str) -> String {
    outcome(scenario, line).reason.unwrap_or_default().code
}

fn session(scenario: &Scenario) -> ConversationRow {
    conversation(&scenario.cluster, "s").expect("a session")
}

fn with_running_turn() -> Scenario {
    let mut scenario = Scenario::new();
    accept(&mut scenario, "agent a | update-session s append=1 | submit t session=s | update-session s append=2 | assign t a");
    scenario
}

#[test]
fn held_items_follow_the_changes_of_their_turn() {
    let mut scenario = with_running_turn();
    accept(&mut scenario, "update-session s append=8 key=k | update-session s append=8 key=k | update-session s append=9");
    assert_eq!(items(&scenario.cluster, "s"), ["1", "2"]);
    assert_eq!(held(&scenario.cluster, "s"), ["8", "9"]);
    accept(&mut scenario, "complete t drop=1 append=3");
    assert_eq!(items(&scenario.cluster, "s"), ["1", "3", "8", "9"]);
}

#[test]
fn held_items_are_appended_however_the_turn_ends() {
    for (ending, retry) in [("complete t", "turn_returned"), ("cancel t kill", "turn_superseded")] {
        let mut scenario = with_running_turn();
        accept(&mut scenario, &format!("step t one | update-session s append=9 | {ending}"));
        assert_eq!(items(&scenario.cluster, "s"), ["1", "2", "9"], "{ending}");
        assert_eq!(reason(&mut scenario, "retry t from=1"), retry);
    }
}

#[test]
fn a_refused_update_changes_nothing() {
    let mut scenario = with_running_turn();
    let before = session(&scenario);
    for change in ["state=1", "drop=1", "keep=5"] {
        assert_eq!(reason(&mut scenario, &format!("update-session s title=New append=3 {change}")), "session_in_use");
    }
    for too_much in [["1"; 101].join(","), "1".repeat((256 << 10) + 1)] {
        assert_eq!(reason(&mut scenario, &format!("update-session s append={too_much}")), "too_many_held");
    }
    assert_eq!(reason(&mut scenario, "update-session other existing=1 append=1"), "unknown_session");
    accept(&mut scenario, r#"document tenant default {"max_bytes":100}"#);
    assert_eq!(outcome(&mut scenario, &format!("update-session s append={}", "1".repeat(101))).refusal(), Refusal::TenantLimit);
    assert_eq!(session(&scenario), before);
}

#[test]
fn only_the_first_turn_or_an_update_sets_the_title() {
    let mut scenario = Scenario::new();
    accept(&mut scenario, "submit t session=s title=First | submit u session=s title=Second");
    assert_eq!(session(&scenario).title, "First");
    let renamed = outcome(&mut scenario, "update-session s title=Third");
    assert_eq!((session(&scenario).title.as_str(), session(&scenario).revision), ("Third", renamed.revision));
}

#[test]
fn a_held_item_keeps_its_blob() {
    let mut scenario = with_running_turn();
    blobs::store(&mut scenario.cluster, 1);
    let reference = String::from_utf8(blobs::reference(1)).expect("text");
    for line in [&format!("update-session s append={reference}"), "cancel t kill"] {
        accept(&mut scenario, line);
        assert_eq!(blobs::blob(&scenario.cluster, 1).expect("a blob").references, 1);
    }
}

#[test]
fn retention_finishes_a_forced_deletion_with_its_forks() {
    let mut scenario = with_running_turn();
    accept(&mut scenario, "step t one | complete t | fork t f from=1 | submit u session=s | submit v session=s | assign u a");
    accept(&mut scenario, "update-session s append=9 | drop-session s force=1");
    assert_eq!(reason(&mut scenario, "update-session s append=1"), "session_deleting");
    for _ in 0..4 {
        accept(&mut scenario, "wait 1000 | expire-sessions never");
    }
    assert_eq!((conversation(&scenario.cluster, "s"), scenario.cluster.rows.tasks().count()), (None, 0));
}

#[test]
fn a_forced_deletion_kills_nothing_if_another_task_needs_a_turn() {
    let mut scenario = with_running_turn();
    accept(&mut scenario, "submit reader after=t");
    assert_eq!(outcome(&mut scenario, "drop-session s force=1").refusal(), Refusal::WrongState);
    assert!(!session(&scenario).is_deleting);
    assert_eq!(scenario.cluster.row(id(1)).map(|row| row.status()), Some(Status::Assigned));
}

#[test]
fn a_plain_deletion_does_not_undo_a_forced_one() {
    let mut scenario = with_running_turn();
    accept(&mut scenario, "drop-session s force=1 | submit reader after=t | drop-session s");
    assert!(conversation(&scenario.cluster, "s").is_none_or(|row| row.is_deleting && row.is_forced));
}

#[test]
fn items_are_late_until_a_turn_returns() {
    let first_numbers =
        |scenario: &Scenario| session(scenario).late_items.iter().map(|late| late.first_number).collect::<Vec<_>>();
    let mut scenario = with_running_turn();
    accept(&mut scenario, "update-session s append=3 | submit u session=s | update-session s append=4 | cancel t kill");
    assert_eq!(first_numbers(&scenario), [2, 4]);
    assert!(session(&scenario).can_move_late_items());
    accept(&mut scenario, &format!("update-session s append={}", ["1"; 98].join(",")));
    assert!(!session(&scenario).can_move_late_items());
    accept(&mut scenario, "wait 1 | assign u a | complete u | update-session s append=5");
    assert!(first_numbers(&scenario).is_empty());
}
