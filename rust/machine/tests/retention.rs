//! A backlog of what is past its retention, worked off in steps.

mod common;

use std::cell::RefCell;

use codec::command::{Body, Cancel, Join, JoinPolicy, Submit, TaskSpec};
use codec::document::Retention as Limits;
use codec::row::{Cf, ReadError, StateRead, index};
use common::{Cluster, Rows, id, spec, submit};
use machine::RetentionCursor;

/// Rows that note where scans of ended tasks begin.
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
fn each_step_begins_where_the_last_one_did() {
    let mut cluster = Cluster::new();
    for number in 1..=25 {
        cluster.run(vec![submit(spec(id(number)))]);
        cluster.advance_ms(1);
        cluster.run(vec![Body::Cancel(Cancel { task_id: id(number).to_vec(), ..Cancel::default() })]);
    }
    let limits = Limits { tasks_max: 0, ..Limits::default() };
    let (mut forgotten, mut starts, mut counts) = (RetentionCursor::default(), Vec::new(), Vec::new());
    let last = cluster.rows.family(Cf::Index).map(|(key, _)| key.to_vec()).filter(|key| key[0] == index::BY_END).last();
    for look in 0..5 {
        if look == 4 {
            cluster.advance_ms(30_000);
            cluster.run(vec![]);
        }
        let noted = Noted(&cluster.rows, RefCell::default());
        let first = cluster.rows.family(Cf::Index).map(|(key, _)| key.to_vec()).find(|key| key[0] == index::BY_END);
        let found = cluster.machine.retention(&noted, &limits, 10, &mut forgotten).expect("readable");
        starts.push((noted.1.take().remove(0), first));
        counts.push(found.as_ref().map_or(0, |found| found.task_ids.len()));
        cluster.run(found.map(Body::Retention).into_iter().collect());
    }
    assert_eq!(counts, [10, 10, 5, 0, 0]);
    assert_eq!(cluster.rows.tasks().count(), 0);
    // Each passes over nothing that was deleted.
    let begins: Vec<_> = starts.iter().map(|(start, _)| start.clone()).collect();
    assert_eq!(begins[0], b"");
    assert_eq!(Some(&begins[1]), starts[1].1.as_ref());
    assert_eq!(Some(&begins[2]), starts[2].1.as_ref());
    assert_eq!(Some(&begins[3]), last.as_ref(), "also when nothing is left");
    assert_eq!(begins[4], b"", "half a minute later it begins anew");
    cluster.check();
}

/// Scenario: the oldest ended tasks are children of a live one, more than a step may have → what is behind them goes all the same; they
/// do half a minute after the live one has ended.
#[test]
fn what_a_live_task_keeps_stops_nothing_else() {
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
