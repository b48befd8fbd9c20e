//! Checks the invariants of steps, awaited child tasks and stored byte counts after every log entry.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::StepState;
use codec::row::{self, Cf, StateRead, Status, StepRow, TaskRow, ValueKind, key};

use super::Cluster;

/// Returns a task's steps, ordered by number.
pub fn rows_of(cluster: &Cluster, task: TaskId) -> Vec<(u32, StepRow)> {
    let step = |(key, value): (Vec<u8>, Vec<u8>)| {
        (u32::from_be_bytes(*key.last_chunk().expect("a number")), row::decode(&value).expect("a row"))
    };
    values_of(cluster, task, ValueKind::Step).into_iter().map(step).collect()
}

fn values_of(cluster: &Cluster, task: TaskId, kind: ValueKind) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (prefix, mut found) = (key::value(task, kind, 0), Vec::new());
    let scanned = cluster.rows.scan(Cf::Value, &prefix, &prefix, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        true
    });
    scanned.expect("memory can be read");
    found
}

pub fn check(cluster: &Cluster) {
    let mut ended_bytes = 0;
    for (id, row) in cluster.rows.tasks() {
        let bytes_of = |kind| values_of(cluster, id, kind).iter().map(|(_, value)| value.len() as u64).sum::<u64>();
        let bytes_of = |kind| bytes_of(kind) + row.small_value(kind).map_or(0, |value| value.len() as u64);
        let bytes = [ValueKind::Payload, ValueKind::Result, ValueKind::Step, ValueKind::QueuedSignal].map(bytes_of);
        let queued_bytes = row.dialogue.as_ref().map_or(0, |dialogue| dialogue.queued_bytes);
        assert_eq!(
            [row.payload_bytes, row.result_bytes, row.steps.as_ref().map_or(0, |steps| steps.bytes), queued_bytes],
            bytes,
            "{id}"
        );
        ended_bytes += if row.status().ended() { bytes.iter().sum() } else { 0 };
        check_rows(cluster, id, &row);
        check_child(cluster, id, &row);
        check_orders(cluster, id);
        check_questions(cluster, id, &row);
        check_signals(cluster, id, &row);
        check_last_attempt(cluster, id, &row);
    }
    assert_eq!(cluster.machine.meta().ended_bytes, ended_bytes);
    for (key, _) in cluster.rows.family(Cf::Value) {
        assert!(cluster.rows.0.contains_key(&(Cf::Task, key[..16].to_vec())), "a value has outlived its task");
    }
}

/// Checks that each step is indexed by its id and counted in the task's row, and that a waiting task has an open call.
fn check_rows(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let (steps, rows) = (row.steps.as_deref().cloned().unwrap_or_default(), rows_of(cluster, id));
    assert_eq!([rows.len(), values_of(cluster, id, ValueKind::StepIndex).len()], [steps.count as usize; 2], "steps of {id}");
    let mut calls_open = 0;
    for (number, step) in rows {
        let index = cluster.rows.get(Cf::Value, &key::step_index(id, step.id.as_ref().expect("an identity")));
        assert_eq!(index.expect("readable"), Some(row::encode(&step.index(number))));
        assert!(number <= steps.last_number);
        assert!(step.reads.is_empty() || (1..=number).contains(&steps.reads_from_number), "a rollback of {id} misses {step:?}");
        if step.state() == StepState::Called && steps.calls_open > 0 {
            let is_live = cluster.machine.task(TaskId::from_slice(&step.child_id).expect("an id")).is_some();
            assert!(is_live || row.cancel_requested, "{id} has not recorded that its child finished");
            calls_open += 1;
        }
    }
    assert_eq!(steps.calls_open, calls_open, "calls of {id}");
    assert!(steps.open.is_empty() || row.status().held(), "calls of {id} have outlived their attempt");
    if row.status() == Status::Waiting && row.join.is_none() {
        assert!(calls_open > 0 && steps.calls_ended < steps.calls_awaited, "{id} waits for children that have already finished");
    }
}

/// Checks that a child that is neither finished nor being cancelled has an unfinished parent. If the child was started by a call,
/// the parent must have a step for it.
fn check_child(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let Ok(parent) = TaskId::from_slice(&row.parent_id) else { return };
    if row.status().ended() || row.is_being_cancelled() {
        return;
    }
    assert!(cluster.machine.task(parent).is_some(), "{id} has outlived its parent");
    let awaits = |(_, step): &(u32, StepRow)| step.state() == StepState::Called && step.child_id == id.0;
    assert_eq!(rows_of(cluster, parent).iter().any(awaits), row.call.is_some(), "{id} and the steps of its parent");
}

/// Checks that an entry has an order number exactly if it has an outcome, and that order numbers are unique.
fn check_orders(cluster: &Cluster, id: TaskId) {
    let mut orders = BTreeSet::new();
    for (number, step) in rows_of(cluster, id) {
        assert!(step.order <= number && (step.order == 0 || step.state().has_outcome()), "{id}: {step:?}");
        assert!(step.is_old() || step.order > 0 || !step.state().has_outcome(), "{id}: {step:?}");
        assert!(step.outcome_order(number).is_none_or(|order| orders.insert(order)), "{id} has the order of {step:?} twice");
    }
}

/// Checks that a task's open questions match its steps in the `Asked` state, and that a task that waits for input shows the
/// oldest one.
fn check_questions(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let dialogue = row.dialogue.clone().unwrap_or_default();
    let asked = rows_of(cluster, id).into_iter().filter(|(_, step)| step.state() == StepState::Asked);
    let mut asked: Vec<(u32, u32)> = asked.map(|(number, step)| (step.question.expect("a question").id, number)).collect();
    asked.sort_unstable();
    let open: Vec<(u32, u32)> = dialogue.open.iter().map(|open| (open.id, open.number)).collect();
    if row.status().ended() || (row.status() == Status::Waiting && row.join.is_some()) {
        assert_eq!(open, [], "{id} still asks");
    } else if row.cancel_requested {
        assert!(open.iter().all(|question| asked.contains(question)), "questions of {id}");
    } else {
        assert_eq!(open, asked, "questions of {id}");
    }
    if row.status() == Status::InputRequired && dialogue.question.is_none() {
        // Before machine version 11, which counts the questions, a wait for a signal can be shown ahead of a question.
        let shown = if dialogue.questions_asked > 0 { dialogue.question_to_show() } else { dialogue.open.first() };
        assert_eq!(shown.map(|open| open.id), Some(dialogue.shown_id), "{id} shows another question");
    }
}

/// Checks that each signal sent to a task is stored only once, and is not queued while the task is waiting for it.
fn check_signals(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let dialogue = row.dialogue.clone().unwrap_or_default();
    let mut sequences = BTreeSet::new();
    for queue in &dialogue.queues {
        assert!(!queue.sequences.is_empty() && queue.sequences.is_sorted(), "{id}: {queue:?}");
        assert!(dialogue.awaited_signals().all(|signal| signal != queue.name), "{id} waits for a signal that it has");
        assert!(queue.sequences.iter().all(|sequence| sequences.insert(*sequence)), "{id}: {queue:?}");
    }
    assert_eq!(values_of(cluster, id, ValueKind::QueuedSignal).len(), sequences.len(), "queued values of {id}");
    let questions = rows_of(cluster, id).into_iter().filter_map(|(_, step)| step.question);
    for question in questions.filter(|question| question.signal_sequence > 0 && !question.signal_returned) {
        assert!(sequences.insert(question.signal_sequence), "{id} has the signal {} twice", question.signal_sequence);
    }
}

/// Checks that a cancelled task that still has a last attempt to run expires at the end of its grace period.
fn check_last_attempt(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    if row.cancel_requested && !cluster.machine.is_held() {
        let due = cluster.machine.due(row.grace_until_cluster_us.max(1), 0, usize::MAX).unwrap_or_default();
        assert!(due.tasks.iter().any(|task| task.task_id == id.0), "{id} would outlive its grace period");
        assert_ne!(row.status(), Status::Running, "{id} runs as if it was not cancelled");
    }
}
