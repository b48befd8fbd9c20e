//! Tests the rows of machine version 10: small values, shared event rows, index groups and the ranges of live tasks.

use codec::TaskId;
use codec::command::{Assign, Assignment, Body, Cancel, Complete, Fail, RaiseVersion, Retention, Retry, TaskSpec};
use codec::row::{self, Cf, EventKind, ValueKind, index};
use machine::GROUPS_VERSION;

use crate::common;
use crate::common::{Cluster, id, register, spec, submit};

/// Applies one entry a millisecond later, and checks that every command succeeds and that all rows are consistent.
#[track_caller]
fn run(cluster: &mut Cluster, bodies: impl IntoIterator<Item = Body>) {
    cluster.advance_ms(1);
    let outcomes = cluster.run(bodies.into_iter().collect()).outcomes;
    assert!(outcomes.iter().all(|outcome| outcome.is_accepted() && outcome.detail.is_empty()), "{outcomes:?}");
    cluster.check();
}

pub fn assign(cluster: &Cluster, number: u64) -> Body {
    let agent_epoch = cluster.machine.agent("a").expect("the agent").row().agent_epoch;
    let epoch = cluster.row(id(number)).expect("the task").epoch;
    let item = Assignment { task_id: id(number).to_vec(), epoch, agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    Body::Assign(Assign { items: vec![item], ..Assign::default() })
}

pub fn complete(number: u64, result: &[u8]) -> Body {
    let (task_id, result) = (id(number).to_vec(), result.to_vec());
    Body::Complete(Complete { task_id, epoch: 1, agent_id: "a".into(), result, ..Complete::default() })
}

/// Returns the commands that assign a ready task and fail it for good.
fn assign_and_fail(cluster: &Cluster, number: u64) -> [Body; 2] {
    let epoch = cluster.row(id(number)).expect("the task").epoch + 1;
    let failure = Fail { task_id: id(number).to_vec(), epoch, agent_id: "a".into(), code: "boom".into(), ..Fail::default() };
    [assign(cluster, number), Body::Fail(failure)]
}

fn cancel(task: TaskId) -> Body {
    Body::Cancel(Cancel { task_id: task.to_vec(), ..Cancel::default() })
}

fn retry(number: u64, payload: Option<&[u8]>) -> Body {
    Body::Retry(Retry { task_id: id(number).to_vec(), payload: payload.map(<[u8]>::to_vec), ..Retry::default() })
}

fn forget(numbers: impl IntoIterator<Item = u64>) -> Body {
    Body::Retention(Retention { task_ids: numbers.into_iter().map(|n| id(n).to_vec()).collect(), ..Retention::default() })
}

fn submits(numbers: impl IntoIterator<Item = u64>) -> impl Iterator<Item = Body> {
    numbers.into_iter().map(|number| submit(spec(id(number))))
}

/// Returns the number of stored rows in an index, where a group counts once.
fn rows_in(cluster: &Cluster, name: u8) -> usize {
    cluster.rows.family(Cf::Index).filter(|(key, _)| key[0] == name).count()
}

fn value(cluster: &Cluster, number: u64, kind: ValueKind) -> Option<Vec<u8>> {
    row::task_value(&cluster.rows, id(number), kind).expect("memory can be read")
}

#[test]
fn the_tasks_of_an_entry_share_their_index_rows_until_the_last_is_deleted() {
    let mut cluster = Cluster::new();
    run(&mut cluster, [register("a", "n1", 10)]);
    run(&mut cluster, submits(1..=10));
    let assignments: Vec<Body> = (1..=10).map(|number| assign(&cluster, number)).collect();
    run(&mut cluster, assignments);
    let counts = |cluster: &Cluster| {
        [index::BY_TIME, index::BY_TYPE, index::BY_END, index::BY_LIVE, index::BY_STATUS].map(|name| rows_in(cluster, name))
    };
    assert_eq!(counts(&cluster), [1, 1, 0, 1, 0]);
    run(&mut cluster, (1..=10).map(|number| complete(number, b"1")));
    assert_eq!(counts(&cluster), [1, 1, 1, 0, 0]);
    run(&mut cluster, [forget([2, 9])]);
    assert_eq!(counts(&cluster), [1, 1, 1, 0, 0]);
    run(&mut cluster, [forget(1..=10)]);
    assert_eq!(cluster.rows.family(Cf::Index).count(), 0);
    cluster.check_replay();
}

#[test]
fn entries_with_the_same_time_fill_one_group_and_then_get_their_own_rows() {
    let mut cluster = Cluster::new();
    for first in [0, 1, 2] {
        cluster.run(submits((first..1_030).step_by(3)).collect());
    }
    assert_eq!(rows_in(&cluster, index::BY_TIME), 1 + 6);
    run(&mut cluster, (0..1_030).map(|number| cancel(id(number))));
    run(&mut cluster, [forget(0..1_000), forget(1_000..1_030)]);
    assert_eq!(cluster.rows.family(Cf::Index).count(), 0);
}

#[test]
fn a_reopened_task_leaves_its_group_of_ended_tasks() {
    let mut cluster = Cluster::new();
    run(&mut cluster, submits(1..=3).chain([register("a", "n1", 1)]));
    let failures = [1, 2, 3].map(|number| assign_and_fail(&cluster, number));
    run(&mut cluster, failures.into_iter().flatten());
    run(&mut cluster, [retry(2, None), forget(1..=3)]);
    assert_eq!(cluster.rows.tasks().map(|(task, _)| task).collect::<Vec<_>>(), [id(2)]);
    let failure = assign_and_fail(&cluster, 2);
    run(&mut cluster, failure.into_iter().chain([retry(2, None), cancel(id(2)), forget([2]), submit(spec(id(2)))]));
    assert_eq!(cluster.rows.index_keys(&[index::BY_TIME]).len(), 1);
    cluster.check_replay();
}

#[test]
fn a_value_moves_between_the_task_row_and_its_own_row_with_its_size() {
    let (small, large) = (vec![b'1'; 128], vec![b'2'; 129]);
    let mut cluster = Cluster::new();
    run(&mut cluster, [register("a", "n1", 1), submit(TaskSpec { payload: small.clone(), ..spec(id(1)) })]);
    for (payload, own_rows) in [(&large, 1), (&small, 0)] {
        let failure = assign_and_fail(&cluster, 1);
        run(&mut cluster, failure.into_iter().chain([retry(1, Some(payload))]));
        assert_eq!(value(&cluster, 1, ValueKind::Payload).as_ref(), Some(payload));
        assert_eq!(cluster.rows.family(Cf::Value).count(), own_rows);
    }
    run(&mut cluster, submits([2]));
    let assignment = assign(&cluster, 2);
    run(&mut cluster, [assignment, complete(2, &small)]);
    assert_eq!(value(&cluster, 2, ValueKind::Result), Some(small));
    assert_eq!(cluster.rows.family(Cf::Value).count(), 0);
}

#[test]
fn one_event_row_keeps_the_revisions_of_an_entry_apart() {
    let mut cluster = Cluster::new();
    let first = cluster.machine.revision() + 1;
    run(&mut cluster, [submit(spec(id(1))), submit(spec(id(1))), cancel(id(1))]);
    assert_eq!(cluster.rows.family(Cf::Event).count(), 1);
    let kinds = |events: Vec<row::Event>| events.iter().map(row::Event::kind).collect::<Vec<_>>();
    let events: Vec<_> = cluster.rows.events().into_iter().map(|(revision, events)| (revision, kinds(events))).collect();
    assert_eq!(
        events,
        [(first, vec![EventKind::TaskSubmitted, EventKind::TaskReady]), (first + 2, vec![EventKind::TaskCancelled])]
    );
}

#[test]
fn a_range_stays_marked_while_it_has_a_live_task() {
    let in_range = |range: u8, number: u8| TaskId([0, 0, 0, 0, 0, (range << 4) | number, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let mut cluster = Cluster::new();
    run(&mut cluster, [(1, 0), (1, 15), (2, 0)].map(|(range, number)| submit(spec(in_range(range, number)))));
    for (task, marked) in [(in_range(1, 0), 2), (in_range(1, 15), 1), (in_range(2, 0), 0)] {
        run(&mut cluster, [cancel(task)]);
        assert_eq!(rows_in(&cluster, index::BY_LIVE), marked);
    }
}

/// Task 1 has completed, 2 has failed, 3 is on an agent, and 4 and 5 are waiting when the version is raised.
#[test]
fn tasks_of_version_9_live_on_after_the_raise() {
    let mut cluster = Cluster::of_version(GROUPS_VERSION - 1);
    run(&mut cluster, submits(1..=4).chain([register("a", "n1", 10)]));
    let assignments = [assign(&cluster, 1), assign(&cluster, 3)].into_iter().chain(assign_and_fail(&cluster, 2));
    run(&mut cluster, assignments.chain([complete(1, b"1")]));
    let raise = Body::RaiseVersion(RaiseVersion { machine_version: GROUPS_VERSION });
    run(&mut cluster, submits([5]).chain([raise]).chain(submits([6])));
    assert_eq!([index::BY_STATUS, index::BY_AGENT].map(|name| rows_in(&cluster, name)), [5, 1]);
    let assignment = assign(&cluster, 4);
    run(&mut cluster, [retry(2, None), complete(3, b"3"), assignment]);
    assert_eq!([index::BY_STATUS, index::BY_AGENT].map(|name| rows_in(&cluster, name)), [2, 0]);
    for number in [1, 3] {
        assert_eq!(value(&cluster, number, ValueKind::Payload), Some(b"{}".to_vec()));
        assert_eq!(value(&cluster, number, ValueKind::Result), Some(number.to_string().into_bytes()));
    }
    common::seeded(&cluster).check();
    run(&mut cluster, [cancel(id(2)), complete(4, b"4"), cancel(id(5)), cancel(id(6)), forget(1..=6)]);
    assert_eq!([Cf::Task, Cf::Value, Cf::Index].map(|cf| cluster.rows.family(cf).count()), [0; 3]);
    cluster.check_replay();
}
