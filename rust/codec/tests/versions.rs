//! Which machine version a command needs, and what it can do without.

mod common;

use codec::command::{Assign, Assignment, Body, DirectType, Progress, PutBudget, RegisterAgent, Retry};

fn bodies() -> [Body; 3] {
    let register = RegisterAgent { agent_id: "a".into(), process: vec![1; 16], request: vec![2; 16], ..RegisterAgent::default() };
    let progress = Progress { epoch: 1, message: "half".into(), sequence: 3, ..Progress::default() };
    let assign = Assign { items: vec![Assignment::default()], direct: vec![DirectType::default()] };
    [Body::RegisterAgent(register), Body::Progress(progress), Body::Assign(assign)]
}

/// A newer agent's command reaches a cluster that is being upgraded → the rest of it counts there.
#[test]
fn an_older_version_gets_the_command_without_what_it_does_not_know() {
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

/// Left out, any of this would change what the command means: a cluster that is being upgraded refuses it whole.
#[test]
fn steps_blobs_budget_questions_and_new_terms_need_version_6() {
    let grown = common::steps::grown_bodies().map(|(_, body)| body);
    for mut body in common::steps::bodies().into_iter().chain(grown).chain(common::blobs::bodies()) {
        body.adapt_to(5);
        assert_eq!(body.machine_version(), 6, "{}", body.name());
    }
    assert_eq!(Body::Retry(Retry::default()).machine_version(), 1);
    assert!(Body::PutBudget(PutBudget::default()).machine_version() < 5);
}
