//! Replays logs of machine versions whose rules are final. After every entry, this release must reach the recorded state hash.
//!
//! The logs in `tests/version_6` come from the property test at commit b6dcb7e. Those of later versions come from the module
//! `promises` and from scenarios, with the hashes that each version computed. Never regenerate them.
//!
//! Each file is a sequence of records that consist of an entry's length (four bytes), the entry, and the state hash after it. The
//! hash covers all rows, events and outcomes.

use std::path::{Path, PathBuf};

use codec::row::{self, Cf, MetaRow};
use codec::{EntryPayload, Message};
use machine::{MACHINE_VERSION, Machine};

use crate::common::{self, Cluster};
use crate::promises::Run;
use crate::scenarios;

/// Replays one log, and returns the names of its commands.
fn replay(machine_version: u32, name: &str, mut bytes: &[u8]) -> Vec<&'static str> {
    let mut rows = common::first_rows();
    let stored = rows.0.get_mut(&(Cf::Meta, Vec::new())).expect("the meta row");
    *stored = row::encode(&MetaRow { machine_version, ..row::decode(stored).expect("a row") });
    let mut machine = Machine::load(&rows).expect("the first rows load");
    let mut commands = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (entry, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        let (hash, rest) = rest.split_first_chunk::<16>().expect("a hash");
        let (payload, index) = (EntryPayload::decode(entry).expect("an entry"), machine.applied_index() + 1);
        rows.write(&machine.apply(&rows, index, 1, &payload).expect("memory can be read").changes);
        assert_eq!(
            machine.hash(),
            *hash,
            "entry {index} of {name} has a different effect than in version {machine_version}: {payload:?}"
        );
        commands.extend(payload.commands.iter().filter_map(|command| Some(command.body.as_ref()?.name())));
        bytes = rest;
    }
    assert_eq!(machine.difference(&Machine::load(&rows).expect("the rows load")), None, "{name}");
    commands
}

fn folder(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/version_{version}"))
}

fn replay_all(version: u32) -> Vec<&'static str> {
    let paths = std::fs::read_dir(folder(version)).expect("the folder").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| replay(version, &path.to_string_lossy(), &std::fs::read(&path).expect("a log"))).collect()
}

#[test]
fn version_10_to_14_logs_replay_to_the_same_state() {
    for commands in [10, 11, 12, 13, 14].map(replay_all) {
        for name in ["retry", "reschedule", "fork", "plan", "fire_schedule", "progress", "revoke", "cancel"] {
            assert!(commands.contains(&name), "no log has the command {name}");
        }
    }
}

#[test]
fn version_6_logs_replay_to_the_same_state() {
    let commands = replay_all(6);
    for name in ["record_steps", "call_tasks", "await_steps", "forget_steps", "suspend", "give_input", "send_signal", "retry"] {
        assert!(commands.contains(&name), "no log has the command {name}");
    }
}

/// Returns a log in the format of the stored files, with the hashes that the current machine version computes.
fn encode(log: &[EntryPayload]) -> Vec<u8> {
    let mut rows = common::first_rows();
    let mut machine = Machine::load(&rows).expect("the first rows load");
    let mut bytes = Vec::new();
    for payload in log {
        rows.write(&machine.apply(&rows, machine.applied_index() + 1, 1, payload).expect("memory can be read").changes);
        let entry = payload.encode_to_vec();
        bytes.extend(u32::try_from(entry.len()).expect("a short entry").to_be_bytes());
        bytes.extend(entry);
        bytes.extend(machine.hash());
    }
    bytes
}

#[test]
#[ignore = "writes the logs that seal the current machine version"]
fn seal_the_current_version() {
    let mut logs = Vec::new();
    for seed in 0..3 {
        for run in [Run::of(MACHINE_VERSION, seed, false), Run::with_sessions(seed)] {
            // The log of a generated history lacks the entry that has opened its proposer.
            logs.push([Cluster::new().log, run.scenario.cluster.log].concat());
        }
    }
    for path in scenarios::paths() {
        let (scenario, _) = scenarios::run(&std::fs::read_to_string(path).expect("a scenario"));
        logs.push(scenario.cluster.log);
    }
    let folder = folder(MACHINE_VERSION);
    std::fs::create_dir(&folder).expect("this version is not sealed yet");
    for (number, log) in logs.iter().enumerate() {
        std::fs::write(folder.join(format!("{number:03}.bin")), encode(log)).expect("the log can be written");
    }
}
