//! Tests the limits on steps and child calls at their real sizes. A task at a limit keeps its steps, but cannot add more.

use codec::Refusal;
use codec::command::*;
use codec::row::Status;
use machine::limits::{CALL_DEPTH_MAX, OPEN_STEPS_MAX, STEP_BYTES_MAX, STEP_RESULT_BYTES_MAX, STEPS_MAX};

use crate::common;
use crate::common::{Cluster, id, register, spec, submit};

fn assign(cluster: &mut Cluster, task: u64) {
    let agent_epoch = cluster.machine.agent("a").expect("it has registered").row().agent_epoch;
    let item = Assignment { task_id: id(task).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
}

/// Returns a cluster in which agent `a` holds task 1 in epoch 1.
fn holding() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(vec![register("a", "n1", 100), submit(spec(id(1)))]);
    assign(&mut cluster, 1);
    cluster
}

fn step(n: u32) -> StepId {
    StepId { name: "s".into(), key: String::new(), n }
}

fn record(numbers: std::ops::Range<u32>, result_bytes: usize, generation: u32) -> Body {
    let steps = numbers.map(|n| StepRecord { id: Some(step(n)), result: vec![b'1'; result_bytes], ..StepRecord::default() });
    let (task_id, agent_id) = (id(1).to_vec(), "a".into());
    Body::RecordSteps(RecordSteps {
        task_id,
        epoch: 1,
        agent_id,
        generation,
        steps: steps.collect(),
        reads: Vec::new(),
        ..RecordSteps::default()
    })
}

fn call(parent: u64, n: u32) -> Body {
    let (task_id, agent_id, steps, tasks) = (id(parent).to_vec(), "a".into(), vec![step(n)], vec![spec(id(parent + 1))]);
    Body::CallTasks(CallTasks { task_id, epoch: 1, agent_id, steps, tasks, ..CallTasks::default() })
}

fn refusal(cluster: &mut Cluster, body: Body) -> Refusal {
    cluster.run(vec![body]).outcomes[0].refusal()
}

#[test]
fn a_task_at_the_step_limit_can_continue_after_discarding_its_steps() {
    let mut cluster = holding();
    assert_eq!(refusal(&mut cluster, record(1..STEPS_MAX, 1, 0)), Refusal::None);
    assert_eq!(
        refusal(&mut cluster, record(STEPS_MAX..STEPS_MAX + 2, 1, 0)),
        Refusal::TooManySteps,
        "a batch that does not fit is rejected as a whole"
    );
    assert_eq!(refusal(&mut cluster, record(0..1, 1, 0)), Refusal::None);
    assert_eq!(refusal(&mut cluster, record(0..1, 1, 0)), Refusal::None, "recording the same step again needs no space");
    assert_eq!(refusal(&mut cluster, call(1, STEPS_MAX)), Refusal::TooManySteps);
    let (task_id, agent_id, checkpoint) = (id(1).to_vec(), "a".into(), b"1".to_vec());
    cluster.run(vec![Body::ForgetSteps(ForgetSteps {
        task_id,
        epoch: 1,
        agent_id,
        generation: 0,
        checkpoint,
        notes: Vec::new(),
    })]);
    assert_eq!(refusal(&mut cluster, record(0..1, 1, 1)), Refusal::None);
    assert_eq!(common::steps::rows_of(&cluster, id(1)).len(), 1);
    cluster.check();
}

/// A child's completion cannot be rejected, so a result that does not fit stays with the child.
#[test]
fn step_results_are_limited_individually_and_in_total() {
    let mut cluster = holding();
    assert_eq!(refusal(&mut cluster, record(0..1, STEP_RESULT_BYTES_MAX + 1, 0)), Refusal::Invalid);
    let fit = (STEP_BYTES_MAX / STEP_RESULT_BYTES_MAX as u64) as u32 - 1;
    assert_eq!(refusal(&mut cluster, record(0..fit, STEP_RESULT_BYTES_MAX, 0)), Refusal::None);
    assert_eq!(refusal(&mut cluster, record(fit..fit + 1, STEP_RESULT_BYTES_MAX, 0)), Refusal::TooManySteps);
    assert_eq!(refusal(&mut cluster, call(1, fit)), Refusal::None);
    assign(&mut cluster, 2);
    let (task_id, result) = (id(2).to_vec(), vec![b'1'; STEP_RESULT_BYTES_MAX]);
    cluster.run(vec![Body::Complete(Complete { task_id, epoch: 1, agent_id: "a".into(), result, ..Complete::default() })]);
    let (_, last) = common::steps::rows_of(&cluster, id(1)).pop().expect("a step");
    assert_eq!((last.state(), last.result.len(), last.child_id), (StepState::Completed, 0, id(2).to_vec()));
}

#[test]
fn the_number_of_open_steps_is_limited() {
    let mut cluster = holding();
    let begin = |n| {
        let (task_id, agent_id) = (id(1).to_vec(), "a".into());
        Body::BeginStep(BeginStep { task_id, epoch: 1, agent_id, id: Some(step(n)), ..BeginStep::default() })
    };
    let most = OPEN_STEPS_MAX as u32;
    assert!((0..most).all(|n| refusal(&mut cluster, begin(n)) == Refusal::None));
    assert_eq!(refusal(&mut cluster, begin(most)), Refusal::TooMany);
    cluster.run(vec![record(0..1, 1, 0)]);
    assert_eq!(refusal(&mut cluster, begin(most)), Refusal::None);
}

#[test]
fn recursive_calls_are_limited_and_one_kill_cancels_them_all() {
    let mut cluster = holding();
    let deepest = CALL_DEPTH_MAX as u64 + 1;
    for parent in 1..deepest {
        assert_eq!(refusal(&mut cluster, call(parent, 0)), Refusal::None);
        assign(&mut cluster, parent + 1);
    }
    assert_eq!(refusal(&mut cluster, call(deepest, 0)), Refusal::Invalid);
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), kill: true, grace_ms: 0 })]);
    assert!(cluster.rows.tasks().all(|(_, row)| row.status() == Status::Cancelled));
    cluster.check();
}
