//! Tests how the leader deletes a backlog of expired tasks in batches.

use std::cell::RefCell;

use codec::command::{BlobCopy, Body, Cancel, Join, JoinPolicy, PutKey, Submit, TaskSpec};
use codec::document::Retention as Limits;
use codec::row::{Cf, ReadError, StateRead, index};
use machine::RetentionCursor;

use crate::common::{Cluster, Rows, blobs, id, register, spec, submit};
use crate::groups::{assign, complete};

/// Wraps the rows and records the start key of each scan over finished tasks.
struct Noted<'a>(&'a Rows, RefCell<Vec<Vec<u8>>>);

impl StateRead for Noted<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.0.get(cf, key)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        if (cf, prefix) == (Cf::Index, &[index::BY_END]) {
            self.1.borrow_mut().push(start.to_vec());
        }
        self.0.scan(cf, prefix, start, visit)
    }
}

#[test]
fn each_retention_scan_continues_from_the_previous_one() {
    let mut cluster = Cluster::new();
    for number in 1..=25 {
        cluster.run(vec![submit(spec(id(number)))]);
        cluster.advance_ms(1);
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() })]);
    }
    let limits = Limits { tasks_max: 0, ..Limits::default() };
    let (mut forgotten, mut starts, mut counts) = (RetentionCursor::default(), Vec::new(), Vec::new());
    let last = cluster.rows.index_keys(&[index::BY_END]).pop();
    for look in 0..5 {
        if look == 4 {
            cluster.advance_ms(30_000);
            cluster.run(vec![]);
        }
        let noted = Noted(&cluster.rows, RefCell::default());
        let first = cluster.rows.index_keys(&[index::BY_END]).into_iter().next();
        let found = cluster.machine.retention(&noted, &limits, 10, &mut forgotten).expect("readable");
        starts.push((noted.1.take().remove(0), first));
        counts.push(found.as_ref().map_or(0, |found| found.task_ids.len()));
        cluster.run(found.map(Body::Retention).into_iter().collect());
    }
    assert_eq!(counts, [10, 10, 5, 0, 0]);
    assert_eq!(cluster.rows.tasks().count(), 0);
    // Each scan starts after the rows that were already deleted.
    let begins: Vec<_> = starts.iter().map(|(start, _)| start.clone()).collect();
    assert_eq!(begins[0], b"");
    assert_eq!(Some(&begins[1]), starts[1].1.as_ref());
    assert_eq!(Some(&begins[2]), starts[2].1.as_ref());
    assert_eq!(Some(&begins[3]), last.as_ref(), "the cursor is kept even when nothing is left");
    assert_eq!(begins[4], b"", "after 30 seconds, the scan starts from the beginning");
    cluster.check();
}

/// The oldest finished tasks cannot be deleted because their parent is unfinished, and there are more of them than fit in one
/// batch. Newer tasks must still be deleted. The children are deleted 30 seconds after the parent finishes.
#[test]
fn children_of_an_unfinished_task_do_not_block_retention() {
    let mut cluster = Cluster::new();
    let child = |number: u64| TaskSpec { parent_id: id(1).to_vec(), ..spec(id(number)) };
    let graph = std::iter::once(TaskSpec { join: Some(Join { policy: JoinPolicy::Any as i32, count: 0 }), ..spec(id(1)) })
        .chain((2..=22).map(child))
        .collect();
    cluster.run(vec![Body::Submit(Submit { tenant: "default".into(), tasks: graph, ..Submit::default() })]);
    cluster.run(vec![submit(spec(id(30)))]);
    for number in (2..=21).chain([30]) {
        cluster.advance_ms(1);
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() })]);
    }
    let limits = Limits { tasks_max: 0, ..Limits::default() };
    let mut forgotten = RetentionCursor::default();
    let found = cluster.machine.retention(&cluster.rows, &limits, 10, &mut forgotten).expect("readable").expect("something");
    assert_eq!(found.task_ids, [id(30).to_vec()]);
    cluster.run(vec![Body::Retention(found), Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() })]);
    cluster.advance_ms(30_000);
    cluster.run(vec![]);
    let found = cluster.machine.retention(&cluster.rows, &limits, 100, &mut forgotten).expect("readable").expect("something");
    assert_eq!(found.task_ids.len(), 22);
}

/// More tasks must be kept than one scan examines, and a minute passes between the scans.
#[test]
fn a_pass_reaches_its_end_however_long_it_takes() {
    let mut cluster = Cluster::new();
    let cancel = |number| Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() });
    let child = |number: u64| TaskSpec { parent_id: id(1).to_vec(), ..spec(id(number)) };
    let parent = TaskSpec { join: Some(Join { policy: JoinPolicy::Any as i32, count: 0 }), ..spec(id(1)) };
    let tasks = std::iter::once(parent).chain((2..=4_100).map(child)).collect();
    cluster.run(vec![Body::Submit(Submit { tenant: "default".into(), tasks, ..Submit::default() }), submit(spec(id(5_000)))]);
    cluster.run((3..=4_100).map(cancel).collect());
    cluster.advance_ms(1);
    cluster.run(vec![cancel(5_000)]);
    let (limits, mut cursor) = (Limits { tasks_max: 0, ..Limits::default() }, RetentionCursor::default());
    let scans = [(); 3].map(|()| {
        cluster.advance_ms(60_000);
        cluster.run(vec![]);
        let found = cluster.machine.retention(&cluster.rows, &limits, 10, &mut cursor).expect("readable");
        (found.unwrap_or_default().task_ids, cursor.is_cut_short())
    });
    assert_eq!(scans, [(vec![], true), (vec![id(5_000).to_vec()], false), (vec![], true)]);
}

/// Tasks 1 and 2 share a blob, which counts once towards the size limit. Blobs that a key or an unfinished task also refers to do
/// not count, because deleting finished tasks would not free them.
#[test]
fn a_blob_counts_once_and_only_if_all_its_references_are_finished_tasks() {
    let mut cluster = Cluster::new();
    for number in 1..=4 {
        cluster.run(vec![blobs::begin(number, 1_000_000)]);
        let report = blobs::report(&cluster, number, 1, BlobCopy::InBucket);
        cluster.run(vec![report]);
    }
    let key = PutKey { tenant: "default".into(), key: "k".into(), value: blobs::reference(3), ..PutKey::default() };
    cluster.run(vec![Body::PutKey(key), submit(TaskSpec { payload: blobs::reference(4), ..spec(id(9)) })]);
    for (task, blob) in [(1, 1), (2, 1), (3, 2), (4, 3), (5, 4)] {
        cluster.advance_ms(1);
        cluster.run(vec![submit(TaskSpec { payload: blobs::reference(blob), ..spec(id(task)) })]);
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(task).to_vec(), ..Cancel::default() })]);
    }
    let chosen = |cluster: &Cluster, tasks_bytes_max| {
        let limits = Limits { tasks_bytes_max, ..Limits::default() };
        cluster.machine.retention(&cluster.rows, &limits, 100, &mut RetentionCursor::default()).expect("readable")
    };
    assert_eq!(chosen(&cluster, 2_100_000), None);
    let found = chosen(&cluster, 1_100_000).expect("too much is kept");
    assert_eq!(found.task_ids, [id(1).to_vec(), id(2).to_vec()]);
    cluster.run(vec![Body::Retention(found)]);
    assert_eq!(chosen(&cluster, 1_100_000), None);
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(9).to_vec(), ..Cancel::default() })]);
    assert_eq!(chosen(&cluster, 1_100_000).expect("the live task has ended").task_ids, [id(3).to_vec()]);
    cluster.check();
}

/// Returns graph 1, whose children are the tasks from 2 to `last`.
fn graph_up_to(last: u64) -> codec::command::Submit {
    let parent = TaskSpec { join: Some(Join { policy: JoinPolicy::All as i32, ..Join::default() }), ..spec(id(1)) };
    let Body::Submit(mut graph) = submit(parent) else { unreachable!() };
    graph.tasks.extend((2..=last).map(|number| TaskSpec {
        name: number.to_string(),
        parent_id: id(1).to_vec(),
        ..spec(id(number))
    }));
    graph
}

#[test]
fn a_large_graph_is_deleted_in_portions_once_it_has_ended() {
    let mut cluster = Cluster::new();
    let graph = graph_up_to(1_500);
    let delete = || Body::DeleteTask(codec::command::DeleteTask { task_id: id(1).to_vec() });
    let cancel = Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() });
    for (bodies, left) in [(vec![Body::Submit(graph), delete()], 1_500), (vec![cancel, delete()], 500), (vec![delete()], 0)] {
        cluster.run(bodies);
        assert_eq!(cluster.rows.tasks().count(), left);
        cluster.check();
    }
}

#[test]
fn a_task_can_be_deleted_and_submitted_again_within_one_entry() {
    let mut cluster = Cluster::new();
    let cancel = Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() });
    let delete = Body::DeleteTask(codec::command::DeleteTask { task_id: id(1).to_vec() });
    cluster.run(vec![submit(spec(id(1))), cancel, delete, submit(spec(id(1)))]);
    assert!(cluster.rows.tasks().map(|(_, row)| row.status().ended()).eq([false]));
    cluster.check();
}

#[test]
fn the_children_of_a_graph_are_kept_while_a_task_needs_its_result() {
    let mut cluster = Cluster::new();
    let graph = graph_up_to(2);
    let mut dependent = TaskSpec { dependencies: vec![id(1).to_vec()], ..spec(id(3)) };
    dependent.set_on_dependency_failure(codec::command::DependencyFailure::Run);
    let cancel = |number| Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() });
    let retain = || Body::Retention(codec::command::Retention { task_ids: vec![id(2).to_vec()], ..Default::default() });
    for (bodies, left) in [(vec![Body::Submit(graph), submit(dependent), cancel(1), retain()], 3), (vec![cancel(3), retain()], 2)]
    {
        cluster.run(bodies);
        assert_eq!(cluster.rows.tasks().count(), left);
    }
}

#[test]
fn a_start_time_is_kept_after_a_wrong_clock_has_been_corrected() {
    let mut cluster = Cluster::new();
    let (now_us, hour_us) = (cluster.wall_us, 3_600_000_000);
    cluster.wall_us += 100 * hour_us;
    cluster.run(vec![]);
    cluster.wall_us = now_us;
    cluster.run(vec![submit(TaskSpec { not_before_wall_us: now_us + hour_us, ..spec(id(1)) })]);
    assert!(cluster.rows.tasks().map(|(_, row)| row.status()).eq([codec::row::Status::Delayed]));
}

/// Task 2 is an early leaf of graph 1. Task 4 is a leaf that depends on task 3, and task 5 ends last.
#[test]
fn the_tasks_of_a_graph_are_deleted_only_with_the_graph() {
    for portion in [1, 100] {
        let mut cluster = Cluster::new();
        let mut graph = graph_up_to(5);
        graph.tasks[3].dependencies.push(id(3).to_vec());
        cluster.run(vec![register("a", "n1", 8), Body::Submit(graph), submit(spec(id(6)))]);
        for number in 2..=6 {
            cluster.advance_ms(1_000);
            cluster.run(vec![assign(&cluster, number), complete(number, b"1")]);
        }
        let mut cursor = RetentionCursor::default();
        let by_age = Limits { tasks_ms: 1_500, ..Limits::default() };
        for (limits, left) in [(by_age, &[1, 2, 3, 4, 5, 6][..]), (Limits { tasks_max: 1, ..Limits::default() }, &[6])] {
            while let Some(found) = cluster.machine.retention(&cluster.rows, &limits, portion, &mut cursor).expect("readable") {
                cluster.run(vec![Body::Retention(found)]);
                assert!(cluster.row(id(1)).is_none() || (2..=5).all(|child| cluster.row(id(child)).is_some()));
            }
            assert_eq!(Vec::from_iter((1..=6).filter(|number| cluster.row(id(*number)).is_some())), left);
            cluster.check();
        }
    }
}

/// Tasks 2, 3 and 4 form a chain. The live task 6 needs task 2, which therefore outlasts its graph.
#[test]
fn a_needed_task_stays_when_its_graph_expires() {
    let mut cluster = Cluster::new();
    let mut graph = graph_up_to(5);
    (2..=3).for_each(|at| graph.tasks[at].dependencies.push(id(at as u64).to_vec()));
    let outside = TaskSpec { dependencies: vec![id(2).to_vec()], ..spec(id(6)) };
    cluster.run(vec![register("a", "n1", 8), Body::Submit(graph), submit(outside)]);
    for number in 2..=5 {
        cluster.advance_ms(1_000);
        cluster.run(vec![assign(&cluster, number), complete(number, b"1")]);
    }
    let limits = Limits { tasks_max: 0, ..Limits::default() };
    let found = cluster.machine.retention(&cluster.rows, &limits, 100, &mut RetentionCursor::default()).expect("readable");
    cluster.run(found.map(Body::Retention).into_iter().collect());
    assert_eq!(Vec::from_iter((1..=6).filter(|number| cluster.row(id(*number)).is_some())), [2, 6]);
}

#[test]
fn a_large_graph_is_deleted_in_portions_before_any_newer_task() {
    let mut cluster = Cluster::new();
    cluster.run(vec![Body::Submit(graph_up_to(700)), submit(spec(id(701)))]);
    for number in [1, 701] {
        cluster.advance_ms(1_000);
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() })]);
    }
    let (limits, mut cursor) = (Limits { tasks_max: 1, ..Limits::default() }, RetentionCursor::default());
    while let Some(found) = cluster.machine.retention(&cluster.rows, &limits, 100, &mut cursor).expect("readable") {
        assert!(found.task_ids.len() <= 100);
        cluster.run(vec![Body::Retention(found)]);
        assert!(cluster.row(id(1)).is_none());
    }
    assert_eq!(Vec::from_iter((1..=701).filter(|number| cluster.row(id(*number)).is_some())), [701]);
    cluster.check();
}
