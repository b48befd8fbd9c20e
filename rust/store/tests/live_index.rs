//! Tests the in-memory indexes of live tasks in both stores, as the writer and as views see them.

#![allow(clippy::unwrap_used)]

mod common;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use codec::TaskId;
use codec::row::{self, Cf, Change, StateRead, Status, TaskRow, index};
use common::*;
use store::memory::{MemoryDisk, MemoryState};
use store::rocks::{RocksOptions, RocksState};
use store::{StateStore, live};

const TENANTS: [&str; 2] = ["a", "ab"];
const AGENTS: [&str; 2] = ["x", "xy"];

fn id(number: u64) -> TaskId {
    TaskId((u128::from(number) * 0x1_0000_0000_0000_0001).to_be_bytes())
}

/// Returns a write that changes, ends or deletes `count` of the first `tasks` tasks. The choice depends on `round`.
fn changes(round: u64, count: u64, tasks: u64) -> Vec<Change> {
    let mut changes = vec![put(Cf::Index, &index::by_live(id(0)), b""), meta(round + 1)];
    for at in 0..count {
        let mixed = (round * count + at).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
        let (number, agent) = (mixed % tasks, AGENTS[(mixed >> 20) as usize % 2]);
        let task = TaskRow {
            tenant: TENANTS[number as usize % 2].into(),
            status: [Status::Ready, Status::Running, Status::Completed][(mixed >> 24) as usize % 3] as i32,
            created_wall_us: number % 7,
            assigned_agent_id: agent.into(),
            ..TaskRow::default()
        };
        changes.push(Change { cf: Cf::Task, key: id(number).to_vec(), value: (mixed >> 32 & 7 > 0).then(|| row::encode(&task)) });
        changes.push(Change { cf: Cf::Index, key: index::by_call(agent, id(number)), value: (at % 2 == 0).then(Vec::new) });
    }
    changes
}

fn scan(rows: &dyn StateRead, cf: Cf, prefix: &[u8], start: &[u8]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut found = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        assert!(found.last_key_value().is_none_or(|(last, _)| **last < *key), "keys must ascend");
        found.insert(key.to_vec(), value.to_vec()).is_none()
    };
    rows.scan(cf, prefix, start, visit).unwrap();
    found
}

/// Asserts that every index lists what the stored rows say, from its beginning and from the middle.
fn assert_matches_rows(rows: &dyn StateRead) {
    // A scan without a prefix reads only stored rows.
    let mut expected: BTreeSet<Vec<u8>> = scan(rows, Cf::Index, b"", b"").into_keys().collect();
    for (key, value) in scan(rows, Cf::Task, b"", b"") {
        let (id, task): (_, TaskRow) = (TaskId::from_slice(&key).unwrap(), row::decode(&value).unwrap());
        if !task.status().ended() {
            let position = &index::by_time("", task.created_wall_us, id)[2..];
            expected.insert([&live::tenant_prefix(task.status(), &task.tenant), position].concat());
        }
        expected.extend(task.status().held().then(|| index::by_agent(&task.assigned_agent_id, id)));
    }
    let mut prefixes = vec![live::status_prefix(Status::Running).to_vec(), vec![index::BY_AGENT], vec![index::BY_CALL]];
    prefixes.extend(TENANTS.map(|tenant| live::tenant_prefix(Status::Ready, tenant)));
    prefixes.extend(AGENTS.map(index::by_agent_prefix));
    for prefix in prefixes {
        let listed: Vec<&Vec<u8>> = expected.iter().filter(|key| key.starts_with(&prefix)).collect();
        let middle = listed.get(listed.len() / 2).copied().unwrap_or(&prefix);
        for start in [&prefix, middle, &[middle, &[0][..]].concat(), &middle[..middle.len() - 1]] {
            let found = scan(rows, Cf::Index, &prefix, start);
            assert!(found.keys().eq(listed.iter().copied().filter(|key| ***key >= *start)), "{prefix:?} from {start:?}");
        }
    }
}

fn with_both_stores(test: impl Fn(&dyn StateStore)) {
    let folder = tempfile::tempdir().unwrap();
    test(&MemoryState::new(&MemoryDisk::default()));
    test(&RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap());
}

#[test]
fn views_match_their_rows_after_later_writes() {
    with_both_stores(|state| {
        let mut views = Vec::new();
        for round in 0..12 {
            views.push(state.view());
            state.write(&changes(round, 400, 1_500)).unwrap();
            assert_matches_rows(state);
        }
        views.iter().for_each(|view| assert_matches_rows(&**view));
    });
}

#[test]
fn a_view_matches_its_rows_after_more_changes_than_are_remembered() {
    with_both_stores(|state| {
        state.write(&changes(0, 1_000, 1_500)).unwrap();
        let view = state.view();
        (1..150).for_each(|round| state.write(&changes(round, 1_000, 1_500)).unwrap());
        assert_matches_rows(&*view);
    });
}

#[test]
fn views_match_their_rows_while_another_thread_writes() {
    with_both_stores(|state| {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (0..1_000).for_each(|round| state.write(&changes(round, 50, 600)).unwrap());
                is_done.store(true, Ordering::Relaxed);
            });
            for _ in (0..1_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                assert_matches_rows(&*state.view());
            }
        });
    });
}

#[test]
fn the_indexes_are_rebuilt_when_a_store_is_opened() {
    let folder = tempfile::tempdir().unwrap();
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    state.write(&changes(0, 400, 300)).unwrap();
    state.flush().unwrap();
    drop(state);
    let state = RocksState::open(folder.path(), &RocksOptions::default(), false).unwrap();
    assert!(!scan(&state, Cf::Index, &[index::BY_AGENT], b"").is_empty());
    assert_matches_rows(&state);
}
