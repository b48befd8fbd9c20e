//! Interrupts the receipt of a snapshot at each stage. Received data must not be lost, and must not be used until it is complete.
#![allow(clippy::unwrap_used)]

mod common;

use std::path::Path;
use std::sync::Arc;

use codec::log::LogBase;
use codec::row::{Cf, StateRead};
use common::*;
use store::rocks::Opened;
use store::{LogStore, StateStore};

const OFFER: &[u8] = b"what is received";

/// Returns a sender's directory with a snapshot at index 33, and a receiver's directory with entries 1 to 10.
fn folders() -> (tempfile::TempDir, tempfile::TempDir) {
    let (sender, receiver) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for (folder, last) in [(&sender, 40), (&receiver, 10)] {
        let mut opened = open(folder.path()).unwrap();
        opened.log.save_identity(&identity()).unwrap();
        opened.log.append(&entries(1..=last, 1), Some(&hard_state(1, 7, last))).unwrap();
        opened.log.sync_witness().unwrap();
    }
    let from = open(sender.path()).unwrap();
    from.state.write(&[put(Cf::Key, b"k", b"v"), meta(33)]).unwrap();
    from.state.checkpoint(&sender.path().join("snapshots/33")).unwrap();
    (sender, receiver)
}

fn receive(sender: &Path, to: &Opened) {
    let path = to.directory.begin_incoming(OFFER).unwrap();
    for entry in std::fs::read_dir(sender.join("snapshots/33")).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), path.join(entry.file_name())).unwrap();
    }
}

fn install(to: &mut Opened, name: &str) {
    let base = LogBase { index: 33, term: 1, chain: 0, state_dir: name.to_owned() };
    to.log.install(base, &hard_state(1, 7, 33)).unwrap();
}

/// Asserts that the node still has its log and state from before the snapshot.
fn assert_old(to: &Opened) {
    assert_eq!(to.log.last_index(), 10);
    assert_eq!(to.state.get(Cf::Key, b"k").unwrap(), None);
}

/// After a restart during a transfer, the received files and their offer are still there.
#[test]
fn a_restart_during_a_transfer_keeps_the_received_files() {
    let (sender, receiver) = folders();
    receive(sender.path(), &open(receiver.path()).unwrap());
    let to = open(receiver.path()).unwrap();
    assert_old(&to);
    assert_eq!(to.directory.incoming_offer().unwrap().unwrap(), OFFER);
    assert!(to.directory.incoming_path().join("CURRENT").exists());
    // An offer of a different snapshot discards the received files.
    to.directory.begin_incoming(b"another").unwrap();
    assert!(!to.directory.incoming_path().join("CURRENT").exists());
    assert_eq!(to.directory.incoming_offer().unwrap().unwrap(), b"another");
}

/// The node restarts after the snapshot's directory was renamed, but before the log refers to it. The directory is moved back
/// unchanged, and the install can be repeated.
#[test]
fn a_start_before_the_log_names_the_state_turns_it_back() {
    let (sender, receiver) = folders();
    let to = open(receiver.path()).unwrap();
    receive(sender.path(), &to);
    assert_eq!(to.directory.finish_incoming().unwrap(), "state-2");
    drop(to);
    let mut to = open(receiver.path()).unwrap();
    assert_old(&to);
    assert_eq!((to.report.taken_back.as_deref(), to.report.removed.len()), (Some("state-2"), 0));
    assert_eq!(to.directory.incoming_offer().unwrap().unwrap(), OFFER);
    for entry in std::fs::read_dir(sender.path().join("snapshots/33")).unwrap() {
        let entry = entry.unwrap();
        let received = std::fs::read(to.directory.incoming_path().join(entry.file_name())).unwrap();
        assert_eq!(received, std::fs::read(entry.path()).unwrap(), "{:?}", entry.file_name());
    }
    let name = to.directory.finish_incoming().unwrap();
    install(&mut to, &name);
    drop(to);
    let to = open(receiver.path()).unwrap();
    assert_eq!((to.log.last_index(), to.state.flushed_index()), (33, 33));
}

/// The node restarts after the log refers to the new state. It uses the new state and deletes the old one.
#[test]
fn a_start_after_the_log_names_the_state_uses_it() {
    let (sender, receiver) = folders();
    let mut to = open(receiver.path()).unwrap();
    receive(sender.path(), &to);
    let name = to.directory.finish_incoming().unwrap();
    install(&mut to, &name);
    drop(to);
    let to = open(receiver.path()).unwrap();
    assert_eq!((to.report.taken_back.clone(), to.report.removed.clone()), (None, vec!["state-1".to_owned()]));
    assert_eq!((to.log.last_index(), to.state.flushed_index()), (33, 33));
    assert_eq!(to.state.get(Cf::Key, b"k").unwrap().unwrap(), b"v");
    to.directory.forget_offer(&name);
    drop(to);
    assert_eq!(open(receiver.path()).unwrap().report.taken_back, None);
}

/// There is no offer to resume if the incoming directory lacks a complete offer, or if it was discarded.
#[test]
fn an_incomplete_or_discarded_transfer_has_no_offer() {
    let (sender, receiver) = folders();
    let to = open(receiver.path()).unwrap();
    std::fs::create_dir(receiver.path().join("incoming")).unwrap();
    assert_eq!(to.directory.incoming_offer().unwrap(), None);
    receive(sender.path(), &to);
    to.directory.discard_incoming().unwrap();
    to.directory.discard_incoming().unwrap();
    assert_eq!(to.directory.incoming_offer().unwrap(), None);
}

/// Verifying a received snapshot must not modify its files, or the transfer could not be resumed.
#[test]
fn reading_a_state_changes_none_of_its_files() {
    let (sender, receiver) = folders();
    let to = open(receiver.path()).unwrap();
    receive(sender.path(), &to);
    let list = |path: &Path| -> Vec<(String, Vec<u8>)> {
        let mut found: Vec<_> = std::fs::read_dir(path)
            .unwrap()
            .map(|e| (e.as_ref().unwrap().file_name().into_string().unwrap(), std::fs::read(e.unwrap().path()).unwrap()))
            .filter(|(name, _)| !name.starts_with("LOG"))
            .collect();
        found.sort();
        found
    };
    let before = list(&to.directory.incoming_path());
    let state = Arc::new(to.directory.read_state(&to.directory.incoming_path()).unwrap());
    assert_eq!(state.get(Cf::Key, b"k").unwrap().unwrap(), b"v");
    state.write(&[put(Cf::Key, b"k", b"w")]).unwrap_err();
    drop(state);
    assert_eq!(list(&to.directory.incoming_path()), before);
}
