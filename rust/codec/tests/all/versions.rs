//! Tests the machine version that each command requires, and the fields that may be dropped for an older version.

use codec::command::{Assign, Assignment, Body, DirectAgent, DirectType, Progress, PutBudget, RegisterAgent, Retry};

use crate::common;

fn bodies() -> [Body; 3] {
    let register = RegisterAgent { agent_id: "a".into(), process: vec![1; 16], request: vec![2; 16], ..RegisterAgent::default() };
    let progress = Progress { epoch: 1, message: "half".into(), sequence: 3, ..Progress::default() };
    let assign = Assign { items: vec![Assignment::default()], direct: vec![DirectType::default()] };
    [Body::RegisterAgent(register), Body::Progress(progress), Body::Assign(assign)]
}

/// If a newer agent sends a command while the cluster is being upgraded, the new fields are dropped and the rest still applies.
#[test]
fn optional_fields_are_dropped_for_an_older_version() {
    for mut body in bodies() {
        assert_eq!(body.machine_version(), 5, "{}", body.name());
        let whole = body.clone();
        body.adapt_to(5);
        assert!(body == whole);
        body.adapt_to(4);
        assert_eq!(body.machine_version(), 1, "{}", body.name());
    }
    let [_, mut progress, _] = bodies();
    progress.adapt_to(4);
    assert!(matches!(progress, Body::Progress(Progress { epoch: 1, message, .. }) if message == "half"));
}

/// Dropping any of these fields would change the command's meaning, so a cluster on an older version must reject the whole
/// command.
#[test]
fn steps_blobs_budget_questions_and_retry_overrides_need_version_6() {
    let grown = common::steps::grown_bodies().map(|(_, body)| body);
    for mut body in common::steps::bodies().into_iter().chain(grown).chain(common::blobs::bodies()) {
        body.adapt_to(5);
        assert_eq!(body.machine_version(), 6, "{}", body.name());
    }
    assert_eq!(Body::Retry(Retry::default()).machine_version(), 1);
    assert!(Body::PutBudget(PutBudget::default()).machine_version() < 5);
}

/// A version 6 node would ignore these fields, and its state would then differ from that of the other nodes.
#[test]
fn every_part_of_the_journal_needs_version_7() {
    use codec::command::{Ask, AwaitSteps, Entry, RecordSteps, StepRecord, StepState, Warning};
    let plain = StepRecord::default;
    let records = [
        StepRecord { entry: Some(Entry::default()), ..plain() },
        StepRecord { error_details: b"1".to_vec(), ..plain() },
        StepRecord { advances: true, ..plain() },
        StepRecord { until_wall_us: 1, ..plain() },
        StepRecord { question: Some(Ask::default()), ..plain() },
    ];
    let states = [StepState::Open, StepState::Asked, StepState::Cancel, StepState::Reopen, StepState::ReopenAtRetry];
    let records = records.into_iter().chain(states.map(|state| StepRecord { state: state as i32, ..plain() }));
    let requests = records.map(|record| RecordSteps { steps: vec![plain(), record], ..RecordSteps::default() }).chain([
        RecordSteps { notes: b"{}".to_vec(), ..RecordSteps::default() },
        RecordSteps { warnings: vec![Warning::default()], ..RecordSteps::default() },
        RecordSteps { sequence: 1, ..RecordSteps::default() },
    ]);
    let first_wait = Body::AwaitSteps(AwaitSteps { seen_number: Some(0), ..AwaitSteps::default() });
    let grown = common::journal::grown_bodies().map(|(_, body)| body);
    for mut body in requests.map(Body::RecordSteps).chain([first_wait]).chain(grown).chain(common::journal::bodies()) {
        body.adapt_to(6);
        assert_eq!(body.machine_version(), 7, "{body:?}");
    }
}

/// During an upgrade, an agent can work without keeping locks or borrowing quota slots. A task that opted out of keeping its
/// claims must not lose that setting.
#[test]
fn the_fields_of_holds_are_dropped_below_version_7_except_for_the_opt_out() {
    for (name, mut body) in common::holds::optional_bodies() {
        assert_eq!(body.machine_version(), 7, "{name}");
        body.adapt_to(6);
        assert!(body.machine_version() <= 6, "{name}");
    }
    let mut submit = Body::Submit(common::holds::opting_out());
    submit.adapt_to(6);
    assert_eq!(submit.machine_version(), 7);
}

/// An older node would ignore the limit and let the task spend without one.
#[test]
fn max_cost_needs_version_9() {
    use codec::command::{CallTasks, Expand, Submit};
    let tasks = common::cost_limits::limited_tasks;
    for mut body in [
        Body::Submit(Submit { tasks: tasks(), ..Submit::default() }),
        Body::Expand(Expand { tasks: tasks(), ..Expand::default() }),
        Body::CallTasks(CallTasks { tasks: tasks(), ..CallTasks::default() }),
    ] {
        body.adapt_to(8);
        assert_eq!(body.machine_version(), 9, "{}", body.name());
    }
}

#[test]
fn stop_confirmations_and_replaced_results_need_version_11() {
    let replacing = common::constraints::replacing_bodies().map(|(_, body)| body);
    for mut body in replacing.into_iter().chain([
        common::constraints::confirm_stop(),
        common::constraints::reset_budget(),
        common::constraints::delete_task(),
    ]) {
        body.adapt_to(10);
        assert_eq!(body.machine_version(), 11, "{}", body.name());
    }
}

/// Session commands need version 12, because an older node would run turns concurrently and ignore their updates.
#[test]
fn sessions_need_version_12() {
    let grown = common::conversations::grown_bodies().into_iter().map(|(_, body)| body);
    for mut body in grown.chain([common::conversations::delete_conversation()]) {
        body.adapt_to(11);
        assert_eq!(body.machine_version(), 12, "{}", body.name());
    }
}

#[test]
fn a_submit_drops_its_warnings_before_version_13() {
    let mut body = common::customers::submit_with_warning();
    body.adapt_to(13);
    assert_eq!(body.machine_version(), 13);
    body.adapt_to(12);
    assert_eq!(body.machine_version(), 1);
}

#[test]
fn titles_updates_forced_deletions_and_splits_need_version_13() {
    let grown = common::customers::grown_bodies().map(|(_, body)| body);
    for mut body in grown.into_iter().chain([common::customers::update_conversation()]) {
        body.adapt_to(12);
        assert_eq!(body.machine_version(), 13, "{}", body.name());
    }
}

#[test]
fn effects_in_doubt_for_a_child_need_version_14() {
    assert_eq!(common::fleet::call_with_doubts().machine_version(), 14);
}

#[test]
fn awaited_graphs_and_refused_plans_need_version_14() {
    assert_eq!(common::fleet::graph_call().machine_version(), 14);
    assert_eq!(common::fleet::refused_plan().machine_version(), 14);
}

#[test]
fn protected_claims_need_version_14_and_the_hints_of_a_lock_request_are_dropped_below_it() {
    let mut submit = common::fleet::protected_submit();
    submit.adapt_to(13);
    assert_eq!(submit.machine_version(), 14);
    let mut request = common::fleet::enclosed_lock_request();
    assert_eq!(request.machine_version(), 14);
    request.adapt_to(13);
    assert_eq!(request.machine_version(), 2);
}

#[test]
fn older_versions_get_only_the_best_agents_for_direct_assignment() {
    let agent =
        |name: &str, score, yields_to| DirectAgent { agent_id: name.into(), agent_epoch: 1, score, full_cost: 30, yields_to };
    let agents = vec![agent("best", 100, 0), agent("near", 95, 0), agent("weak", 50, 0), agent("slow", 100, 1)];
    let mut body = Body::Assign(Assign { direct: vec![DirectType { agents, ..DirectType::default() }], ..Assign::default() });
    assert_eq!(body.machine_version(), 14);
    body.adapt_to(13);
    assert!(body.machine_version() <= 13);
    let Body::Assign(assign) = body else { panic!("the command has changed its kind") };
    assert_eq!(assign.direct[0].agents.iter().map(|agent| &*agent.agent_id).collect::<Vec<_>>(), ["best", "near"]);
}

#[test]
fn settling_reads_needs_version_14() {
    assert_eq!(common::fleet::settling_txn().machine_version(), 14);
}
