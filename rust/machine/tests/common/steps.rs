//! What must hold of steps, awaited children and stored bytes after every entry.

use codec::TaskId;
use codec::command::StepState;
use codec::row::{self, Cf, StateRead, Status, StepIndexRow, StepRow, TaskRow, ValueKind, key};

use super::Cluster;

/// A task's steps in the order of their numbers.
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
        let bytes = [ValueKind::Payload, ValueKind::Result, ValueKind::Step].map(bytes_of);
        assert_eq!([row.payload_bytes, row.result_bytes, row.steps.as_ref().map_or(0, |steps| steps.bytes)], bytes, "{id}");
        ended_bytes += if row.status().ended() { bytes.iter().sum() } else { 0 };
        check_rows(cluster, id, &row);
        check_child(cluster, id, &row);
    }
    assert_eq!(cluster.machine.meta().ended_bytes, ended_bytes);
    for (key, _) in cluster.rows.family(Cf::Value) {
        assert!(cluster.rows.0.contains_key(&(Cf::Task, key[..16].to_vec())), "a value has outlived its task");
    }
}

/// Each step is found by its identity and counted in its task's row; a task that waits has something to wait for.
fn check_rows(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let (steps, rows) = (row.steps.as_deref().cloned().unwrap_or_default(), rows_of(cluster, id));
    assert_eq!([rows.len(), values_of(cluster, id, ValueKind::StepIndex).len()], [steps.count as usize; 2], "steps of {id}");
    let mut calls_open = 0;
    for (number, step) in rows {
        let index = cluster.rows.get(Cf::Value, &key::step_index(id, step.id.as_ref().expect("an identity")));
        assert_eq!(index.expect("readable"), Some(row::encode(&StepIndexRow { number, state: step.state })));
        assert!(number <= steps.last_number);
        assert!(step.reads.is_empty() || (1..=number).contains(&steps.reads_from_number), "a rollback of {id} misses {step:?}");
        if step.state() == StepState::Called && steps.calls_open > 0 {
            let child = cluster.row(TaskId::from_slice(&step.child_id).expect("an id")).expect("a child");
            assert!(!child.status().ended(), "{id} has not heard of the end of its child");
            calls_open += 1;
        }
    }
    assert_eq!(steps.calls_open, calls_open, "calls of {id}");
    assert!(steps.open.is_empty() || row.status().held(), "calls of {id} have outlived their attempt");
    if row.status() == Status::Waiting && row.join.is_none() {
        assert!(calls_open > 0 && steps.calls_ended < steps.calls_awaited, "{id} waits for what has happened");
    }
}

/// A child that lives and was not asked to stop has a live parent, which awaits it if it was called.
fn check_child(cluster: &Cluster, id: TaskId, row: &TaskRow) {
    let Ok(parent) = TaskId::from_slice(&row.parent_id) else { return };
    if row.status().ended() || row.status() == Status::Cancelling {
        return;
    }
    assert!(cluster.machine.task(parent).is_some(), "{id} has outlived its parent");
    let awaits = |(_, step): &(u32, StepRow)| step.state() == StepState::Called && step.child_id == id.0;
    assert_eq!(rows_of(cluster, parent).iter().any(awaits), row.call.is_some(), "{id} and the steps of its parent");
}
