//! Tests that the RocksDB store returns the right task rows, although it finds new ids and recent rows in memory.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use codec::row::{Cf, Change, StateRead};
use store::StateStore;
use store::rocks::{RocksOptions, RocksState};

fn key(number: u64) -> [u8; 16] {
    u128::from(number).to_be_bytes()
}

fn write(state: &RocksState, numbers: impl IntoIterator<Item = u64>, exists: bool) {
    let change = |number| Change { cf: Cf::Task, key: key(number).to_vec(), value: exists.then(Vec::new) };
    state.write(&numbers.into_iter().map(change).collect::<Vec<_>>()).unwrap();
}

fn exists(state: &RocksState, number: u64) -> bool {
    state.get(Cf::Task, &key(number)).unwrap().is_some()
}

/// The searches for unused ids stop at the last row, after many rows, and in long runs of deleted rows.
#[test]
fn exactly_the_stored_tasks_are_found() {
    const IDS: u64 = 6_000;
    let folder = tempfile::tempdir().unwrap();
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    let mut stored = BTreeSet::new();
    for round in 0..30u64 {
        let mixed = round.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let (first, is_put) = (mixed % IDS, round % 3 < 2);
        let step = if is_put { 1 + (mixed >> 20) as usize % 9 } else { 1 };
        let numbers = (first..IDS.min(first + 1_500)).step_by(step);
        write(&state, numbers.clone(), is_put);
        for number in numbers {
            let _ = if is_put { stored.insert(number) } else { stored.remove(&number) };
        }
        if round % 10 == 9 {
            state.flush().unwrap();
        }
        for number in (0..IDS).rev().chain(0..IDS) {
            assert_eq!(exists(&state, number), stored.contains(&number), "id {number} in round {round}");
        }
    }
}

/// The writes are unsorted and change some rows twice. Some have no task rows, and some are too large to be kept in memory.
#[test]
fn every_view_returns_the_tasks_of_its_moment() {
    const IDS: u64 = 40;
    let folder = tempfile::tempdir().unwrap();
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    let (mut stored, mut views) = (BTreeMap::new(), Vec::new());
    for round in 0..80u64 {
        let mut changes = vec![Change { cf: Cf::Value, key: key(round % IDS).to_vec(), value: Some(vec![0]) }];
        for at in 0..round % 9 {
            let mixed = (round * 9 + at / 2).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
            let padding = if at == 0 && round % 25 == 24 { 2 << 20 } else { 0 };
            let value = ((round + at) % 4 > 0 || padding > 0).then(|| [vec![round as u8, at as u8], vec![0; padding]].concat());
            stored.insert(mixed % IDS, value.clone());
            changes.push(Change { cf: Cf::Task, key: key(mixed % IDS).to_vec(), value });
        }
        state.write(&changes).unwrap();
        if round == 60 {
            state.flush().unwrap();
        }
        views.push((state.view(), stored.clone()));
        for (view, stored) in views.iter().rev().take(20) {
            for number in 0..IDS {
                let expected = stored.get(&number).and_then(Option::as_ref);
                assert!(view.get(Cf::Task, &key(number)).unwrap().as_ref() == expected, "id {number} in round {round}");
            }
        }
    }
}

#[test]
fn a_written_task_is_found_while_another_thread_looks_for_new_ids() {
    const IDS: u64 = 20_000;
    let folder = tempfile::tempdir().unwrap();
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    let written = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..5 * IDS {
                // Odd ids are never written. Each is lower than the one before, so the filter keeps moving.
                assert!(!exists(&state, 2 * (IDS - written.load(Ordering::Relaxed)) + 1));
            }
        });
        for count in 1..=IDS {
            let number = 2 * (IDS - count) + 40;
            write(&state, [number], true);
            written.store(count, Ordering::Relaxed);
            assert!(exists(&state, number), "id {number}");
        }
    });
}
