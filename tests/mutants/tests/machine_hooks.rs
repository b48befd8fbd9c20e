//! Tests that each mutant in `machine` introduces its bug when it is selected, and only then.
#![allow(clippy::unwrap_used)]

#[path = "../../../rust/machine/tests/common/mod.rs"]
mod common;
mod support;

use codec::TaskId;
use codec::command::{Ask, GiveInput, SignalTask, StepState};
use codec::command::{Assign, Assignment, BlobCopy, Body, Complete, Expire, ExpiredAgent, PutKey};
use codec::command::{AwaitSteps, BeginStep, CallTasks, Cancel, RecordSteps, StepId, StepRecord};
use codec::row::Status;
use common::{Cluster, PROPOSER, blobs, budgets, id, register, spec, submit};
use machine::{Machine, ProposerLookup};
use support::only_with;

fn put(value: &str) -> Body {
    Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: value.into(), ..PutKey::default() })
}

fn assign(cluster: &mut Cluster, task: TaskId, epoch: u32) {
    let agent_epoch = cluster.machine.agent("a").unwrap().row().agent_epoch;
    let item = Assignment { task_id: task.to_vec(), epoch, agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
}

fn complete(task: TaskId, epoch: u32) -> Body {
    Body::Complete(Complete { task_id: task.to_vec(), epoch, agent_id: "a".into(), ..Complete::default() })
}

/// Returns a cluster in which agent `a` has `slots` slots and holds the tasks numbered 1 to `tasks`.
fn holding(slots: u64, tasks: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(vec![register("a", "n1", slots)]);
    for task in 1..=tasks {
        cluster.run(vec![submit(spec(id(task)))]);
        assign(&mut cluster, id(task), 0);
    }
    assert_eq!(cluster.machine.agent("a").unwrap().held().count() as u64, tasks);
    cluster
}

#[test]
fn retry_applied_twice_overwrites_a_later_write() {
    only_with("retry-applied-twice", || {
        let mut cluster = Cluster::new();
        let mut first = cluster.command(put("old"));
        let mut second = cluster.command(put("new"));
        (first.resolved_below, second.resolved_below) = (1, 1);
        let applied = cluster.apply(vec![first.clone()]);
        cluster.apply(vec![second]);
        let again = cluster.apply(vec![first]);
        again.outcomes[0].revision != applied.outcomes[0].revision
    });
}

#[test]
fn dedup_not_in_snapshot_loses_outcomes() {
    only_with("dedup-not-in-snapshot", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![put("x")]);
        let loaded = Machine::load(&cluster.rows).unwrap();
        loaded.proposer_outcome(PROPOSER, 1) == ProposerLookup::NotYet
    });
}

#[test]
fn epoch_unchecked_at_completion_accepts_a_stale_result() {
    only_with("epoch-unchecked-at-completion", || {
        let mut cluster = holding(1, 1);
        let agent_epoch = cluster.machine.agent("a").unwrap().row().agent_epoch;
        let lost = ExpiredAgent { agent_id: "a".into(), agent_epoch };
        cluster.run(vec![Body::Expire(Expire { agents: vec![lost], ..Expire::default() })]);
        cluster.run(vec![register("a", "n1", 1)]);
        let epoch = cluster.row(id(1)).unwrap().epoch;
        assign(&mut cluster, id(1), epoch);
        cluster.run(vec![complete(id(1), 1)]).outcomes[0].is_accepted()
    });
}

#[test]
fn capacity_freed_twice_miscounts_used_slots() {
    only_with("capacity-freed-twice", || {
        let mut cluster = holding(3, 3);
        let epoch = cluster.row(id(1)).unwrap().epoch;
        cluster.run(vec![complete(id(1), epoch)]);
        cluster.machine.agent("a").unwrap().used() != [2]
    });
}

fn step() -> StepId {
    StepId { name: "ask".into(), ..StepId::default() }
}

fn record(epoch: u32) -> Body {
    let steps = vec![StepRecord { id: Some(step()), ..StepRecord::default() }];
    Body::RecordSteps(RecordSteps { task_id: id(1).to_vec(), epoch, agent_id: "a".into(), steps, ..RecordSteps::default() })
}

#[test]
fn step_recorded_twice_treats_a_retry_as_a_new_record() {
    only_with("step-recorded-twice", || !holding(1, 1).run(vec![record(1), record(1)]).outcomes[1].replayed);
}

#[test]
fn step_unfenced_accepts_a_record_from_another_epoch() {
    only_with("step-unfenced", || holding(1, 1).run(vec![record(0)]).outcomes[0].is_accepted());
}

#[test]
fn step_settled_twice_pays_again_at_the_end_of_the_attempt() {
    only_with("step-settled-twice", || {
        let mut cluster = holding(1, 1);
        let (task_id, estimate) = (id(1).to_vec(), budgets::amounts("tokens:5"));
        let begin = BeginStep { task_id, epoch: 1, agent_id: "a".into(), id: Some(step()), estimate, ..BeginStep::default() };
        cluster.run(vec![Body::BeginStep(begin), record(1), complete(id(1), 1)]);
        cluster.row(id(1)).unwrap().steps.unwrap().spent != budgets::amounts("tokens:5")
    });
}

#[test]
fn wake_missed_waits_for_a_child_that_has_ended() {
    only_with("wake-missed", || {
        let mut cluster = holding(1, 1);
        let (task_id, agent_id, steps, tasks) = (id(1).to_vec(), "a".to_owned(), vec![step()], vec![spec(id(2))]);
        let wait = AwaitSteps {
            task_id: task_id.clone(),
            epoch: 1,
            agent_id: agent_id.clone(),
            calls_ended: 1,
            ..AwaitSteps::default()
        };
        let call = CallTasks { task_id, epoch: 1, agent_id, steps, tasks, ..CallTasks::default() };
        let cancel = Cancel { task_id: id(2).to_vec(), ..Cancel::default() };
        cluster.run(vec![Body::CallTasks(call), Body::Cancel(cancel), Body::AwaitSteps(wait)]);
        cluster.row(id(1)).unwrap().status() == Status::Waiting
    });
}

/// Builds a command that sets the state of step number `n`, which is a wait for the signal `s`.
fn record_wait(n: u32, state: StepState) -> Body {
    let question = Some(Ask { signal: "s".into(), ..Ask::default() });
    let steps = vec![StepRecord { id: Some(StepId { n, ..step() }), state: state as i32, question, ..StepRecord::default() }];
    Body::RecordSteps(RecordSteps { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), steps, ..RecordSteps::default() })
}

#[test]
fn answer_to_oldest_question_leaves_the_named_one_open() {
    only_with("answer-to-oldest-question", || {
        let mut cluster = holding(1, 1);
        let answer = GiveInput { task_id: id(1).to_vec(), question: 2, value: b"1".to_vec(), ..GiveInput::default() };
        cluster.run(vec![record_wait(0, StepState::Asked), record_wait(1, StepState::Asked), Body::GiveInput(answer)]);
        cluster.row(id(1)).unwrap().dialogue.unwrap().open[0].id == 2
    });
}

#[test]
fn cancelled_wait_loses_signal_leaves_the_queue_empty() {
    only_with("cancelled-wait-loses-signal", || {
        let mut cluster = holding(1, 1);
        let signal = SignalTask { task_id: id(1).to_vec(), name: "s".into(), value: b"1".to_vec(), ..SignalTask::default() };
        cluster.run(vec![Body::SignalTask(signal), record_wait(0, StepState::Asked), record_wait(0, StepState::Cancel)]);
        cluster.row(id(1)).unwrap().dialogue.unwrap().queues.is_empty()
    });
}

fn put_reference() -> Body {
    Body::PutKey(PutKey { tenant: "default".into(), key: "k".into(), value: blobs::reference(1), ..PutKey::default() })
}

#[test]
fn blob_stored_on_one_accepts_a_reference_to_a_single_copy() {
    only_with("blob-stored-on-one", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![blobs::begin(1, 10)]);
        let report = blobs::report(&cluster, 1, 1, BlobCopy::OnNode);
        cluster.run(vec![report, put_reference()]).outcomes[1].is_accepted()
    });
}

#[test]
fn blob_past_uncounted_releases_a_blob_that_an_earlier_revision_uses() {
    only_with("blob-past-uncounted", || {
        let mut cluster = Cluster::new();
        blobs::store(&mut cluster, 1);
        cluster.run(vec![put_reference()]);
        cluster.run(vec![put("0")]);
        blobs::blob(&cluster, 1).unwrap().references == 0
    });
}
