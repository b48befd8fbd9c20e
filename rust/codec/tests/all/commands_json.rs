//! Checks that commands in the JSON form that Python writes are converted to the right protobuf messages. The input comes from
//! `tests/server/test_commands.py`, which builds one command of each kind with every field set.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;

use codec::command::{Body, Command};
use codec::{Message, json};

use crate::common;

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn commands() -> Vec<Body> {
    json::commands(&std::fs::read(file("commands.json")).expect("the file")).expect("commands")
}

/// Compares the encoded messages with a golden file, which exposes any field that is dropped or copied to the wrong place. Set
/// `UPDATE=1` to rewrite the file.
#[test]
fn every_json_field_reaches_its_protobuf_field() {
    let mut messages = String::new();
    for body in commands() {
        let name = body.name();
        let bytes = Command { body: Some(body), ..Command::default() }.encode_to_vec();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(messages, "{name} {hex}").expect("writing to a string cannot fail");
    }
    let golden = file("commands.txt");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&golden, &messages).expect("the file can be written");
    }
    assert_eq!(messages, std::fs::read_to_string(golden).expect("the file"));
}

#[test]
fn every_command_that_python_may_propose_has_a_json_sample() {
    let own = |body: &Body| body.leader_only() || matches!(body, Body::OpenProposer(_));
    let bodies = common::commands::bodies();
    let proposed: BTreeSet<&str> = bodies.iter().filter(|body| !own(body)).map(Body::name).collect();
    assert_eq!(commands().iter().map(Body::name).collect::<BTreeSet<_>>(), proposed);
}

#[test]
fn internal_and_malformed_commands_are_rejected() {
    for json in [r#"[{"clock_advance":{}}]"#, r#"[{"open_session":{"node_id":"n"}}]"#, r#"[{"cancel":{"task":"x"}}]"#] {
        assert!(json::commands(json.as_bytes()).is_err(), "{json}");
    }
}
