//! Tests the state store's table files: small ones are merged, and large ones are read through the block cache.

#![allow(clippy::unwrap_used)]

mod common;

use std::path::Path;

use codec::row::{Cf, StateRead};
use common::*;
use store::StateStore;
use store::rocks::{RocksOptions, RocksState};

const FLUSHES: u64 = 300;

/// Returns a state that was written and flushed `FLUSHES` times, with increasing keys in two column families.
fn flushed(path: &Path, after_each: impl Fn(&RocksState)) -> RocksState {
    let state = RocksState::open(path, &RocksOptions::default(), true).unwrap();
    for number in 0..FLUSHES {
        let key = number.to_be_bytes();
        state.write(&[put(Cf::Event, &key, &[7; 300]), put(Cf::Task, &key, b"t"), meta(number + 1)]).unwrap();
        state.flush().unwrap();
        after_each(&state);
    }
    state
}

fn tables(path: &Path) -> usize {
    let names = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().ends_with(".sst")).count()
}

/// The first read of a row comes from disk, and the second from the block cache.
#[test]
fn reads_of_blocks_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    drop(flushed(folder.path(), |_| ()));
    let state = RocksState::open(folder.path(), &RocksOptions::default(), false).unwrap();
    let read = || assert!(state.get(Cf::Event, &7u64.to_be_bytes()).unwrap().is_some());
    read();
    let first = state.block_reads();
    assert!(first.misses > 0, "{first:?}");
    read();
    let second = state.block_reads();
    assert!(second.hits > first.hits && second.misses == first.misses, "{first:?}, then {second:?}");
}

/// A large table's index and filter must also be cached. If each were a single block, it would not fit in any shard of the cache.
#[test]
fn a_large_table_is_not_read_from_disk_again_for_each_row() {
    const TABLES: u64 = 128;
    let folder = tempfile::tempdir().unwrap();
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    for table in 0..TABLES {
        let rows = (0..10_000u64).map(|row| put(Cf::Index, &(table * 10_000 + row).to_be_bytes(), b""));
        state.write(&rows.chain([meta(table + 1)]).collect::<Vec<_>>()).unwrap();
        state.flush().unwrap();
    }
    assert!(state.merge_small_tables().unwrap() > TABLES as usize / 2);
    let read = || assert!(state.get(Cf::Index, &7u64.to_be_bytes()).unwrap().is_some());
    read();
    let first = state.block_reads();
    read();
    let second = state.block_reads();
    assert_eq!(second.misses, first.misses, "{first:?}, then {second:?}");
}

#[test]
fn small_tables_are_merged_and_every_row_stays() {
    let folder = tempfile::tempdir().unwrap();
    let (left, tidied) = (folder.path().join("left"), folder.path().join("tidied"));
    drop(flushed(&left, |_| ()));
    assert!(tables(&left) > FLUSHES as usize, "expected RocksDB to leave the small tables unmerged, found {}", tables(&left));
    let state = flushed(&tidied, |state| {
        state.merge_small_tables().unwrap();
    });
    for family in [Cf::Event, Cf::Task] {
        let mut rows = 0;
        state
            .scan(family, &[], &[], &mut |key, _| {
                assert_eq!(key, &u64::to_be_bytes(rows)[..]);
                rows += 1;
                true
            })
            .unwrap();
        assert_eq!(rows, FLUSHES);
    }
    drop(state);
    assert!(tables(&tidied) < 100, "{} tables", tables(&tidied));
    // One call merges all the small tables that an existing directory has accumulated.
    let state = RocksState::open(&left, &RocksOptions::default(), false).unwrap();
    assert!(state.merge_small_tables().unwrap() > FLUSHES as usize);
    assert_eq!(state.merge_small_tables().unwrap(), 0, "a second call must find nothing to merge");
    drop(state);
    assert!(tables(&left) < 100, "{} tables", tables(&left));
}
