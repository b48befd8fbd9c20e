//! Running out of file descriptors must not be reported as damage to the store. The descriptor limit applies to the whole
//! process, so this file must contain only one test.

#![allow(clippy::unwrap_used)]

mod common;

use std::fs::File;

use codec::row::{Cf, StateRead};
use common::*;
use store::rocks::{RocksOptions, RocksState};
use store::{StateStore, StoreError, meta_of};

/// Number of table files. It must be more than RocksDB opens at startup.
const TABLES: u8 = 40;

/// Lowers the descriptor limit, and opens files until no descriptor is left.
fn take_all_files() -> Vec<File> {
    let open = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let limit = libc::rlimit { rlim_cur: open + 8, rlim_max: open + 8 };
    // SAFETY: `setrlimit` only reads the struct, which is valid for the call.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }, 0);
    std::iter::from_fn(|| File::open("/dev/null").ok()).take(64).collect()
}

#[test]
fn running_out_of_descriptors_is_not_reported_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state-1");
    let state = RocksState::open(&path, &RocksOptions::default(), true).unwrap();
    for number in 0..TABLES {
        state.write(&[put(Cf::Event, &[number], b"row"), meta(number.into())]).unwrap();
        state.flush().unwrap();
    }
    drop(state);
    // Open read-only, because a background compaction could close files and free descriptors.
    let state = RocksState::open_read_only(&path, &RocksOptions { open_files_max: 32, ..RocksOptions::default() }).unwrap();

    let taken = take_all_files();
    let unread: Vec<_> = (0..TABLES).filter_map(|number| state.get(Cf::Event, &[number]).err()).collect();
    let opened = RocksState::open_read_only(&path, &RocksOptions::default())
        .and_then(|state| meta_of(&state).map(drop).map_err(|error| StoreError::unread(&path, &error)));
    drop(taken);

    assert!(!unread.is_empty() && unread.iter().all(|error| !error.is_damage()), "{unread:?}");
    assert!(unread[0].to_string().contains("Too many open files"), "{}", unread[0]);
    assert!(matches!(&opened, Err(error @ StoreError::Failed { .. }) if !error.is_damage()), "{opened:?}");
    assert_eq!(
        state.get(Cf::Event, &[TABLES - 1]).unwrap().as_deref(),
        Some(&b"row"[..]),
        "reads must work again once descriptors are free"
    );
}
