//! What agents hold is read from memory, by whoever writes and by views.

#![allow(clippy::unwrap_used)]

mod common;

use codec::TaskId;
use codec::row::{Cf, Change, StateRead, index};
use common::*;
use store::StateStore;
use store::rocks::{RocksOptions, RocksState};

/// It is what the database holds, also after a start; a view stays as it was.
#[test]
fn agents_tasks_are_found_as_they_were_written() {
    let folder = tempfile::tempdir().unwrap();
    let key = |agent: &str, task: u8| index::by_agent(agent, TaskId([task; 16]));
    let gone = |key: Vec<u8>| Change { cf: Cf::Index, key, value: None };
    let of = |state: &dyn StateRead, agent: &str| {
        let (prefix, mut found) = (index::by_agent_prefix(agent), Vec::new());
        let visit = &mut |key: &[u8], _: &[u8]| {
            found.push(key[key.len() - 1]);
            found.len() < 3
        };
        state.scan(Cf::Index, &prefix, &prefix, visit).unwrap();
        found
    };
    let state = RocksState::open(folder.path(), &RocksOptions::default(), true).unwrap();
    let written: Vec<_> = (1..=5).map(|task| put(Cf::Index, &key("a", task), b"")).collect();
    state.write(&written).unwrap();
    state.write(&[gone(key("a", 2)), put(Cf::Index, &key("b", 9), b""), meta(1)]).unwrap();
    assert_eq!((of(&state, "a"), of(&state, "b"), of(&state, "c")), (vec![1, 3, 4], vec![9], vec![]));
    let before = state.view();
    state
        .write(&[gone(key("a", 1)), put(Cf::Index, &key("a", 2), b""), gone(key("b", 9)), put(Cf::Index, &key("b", 9), b"")])
        .unwrap();
    assert_eq!((of(&*before, "a"), of(&*before, "b")), (vec![1, 3, 4], vec![9]), "a view stays as it was");
    assert_eq!((of(&*state.view(), "a"), of(&*state.view(), "b")), (vec![2, 3, 4], vec![9]));
    for _ in 0..70_000 / 1_000 {
        let many = |task: u32| index::by_agent("c", TaskId(u128::from(task).to_be_bytes()));
        state.write(&(0..1_000).map(|task| put(Cf::Index, &many(task), b"")).collect::<Vec<_>>()).unwrap();
        state.write(&(0..1_000).map(|task| gone(many(task))).collect::<Vec<_>>()).unwrap();
    }
    assert_eq!(of(&*before, "a"), vec![1, 3, 4], "however much has gone since");
    drop(before);
    state.flush().unwrap();
    drop(state);
    let state = RocksState::open(folder.path(), &RocksOptions::default(), false).unwrap();
    assert_eq!((of(&state, "a"), of(&state, "b")), (vec![2, 3, 4], vec![9]));
}
