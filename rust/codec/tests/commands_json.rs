//! Commands as Python writes them (`tests/test_commands.py` has one of each with every field set), and what they are here.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;

use codec::command::{Body, Command};
use codec::{Message, json};

mod common;

fn file(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)
}

fn commands() -> Vec<Body> {
    json::commands(&std::fs::read(file("commands.json")).expect("the file")).expect("commands")
}

/// A field that is read into another place, or not at all, shows in the messages' bytes. `UPDATE=1` writes them anew.
#[test]
fn every_field_comes_to_its_place() {
    let mut messages = String::new();
    for body in commands() {
        let name = body.name();
        let bytes = Command { body: Some(body), ..Command::default() }.encode_to_vec();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(messages, "{name} {hex}").expect("a string takes it");
    }
    let golden = file("commands.txt");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&golden, &messages).expect("the file can be written");
    }
    assert_eq!(messages, std::fs::read_to_string(golden).expect("the file"));
}

#[test]
fn whatever_others_may_propose_is_there() {
    let own = |body: &Body| body.leader_only() || matches!(body, Body::OpenSession(_));
    let bodies = common::commands::bodies();
    let proposed: BTreeSet<&str> = bodies.iter().filter(|body| !own(body)).map(Body::name).collect();
    assert_eq!(commands().iter().map(Body::name).collect::<BTreeSet<_>>(), proposed);
}

#[test]
fn what_only_the_leader_may_propose_is_refused() {
    for json in [r#"[{"clock_advance":{}}]"#, r#"[{"open_session":{"node_id":"n"}}]"#, r#"[{"cancel":{"task":"x"}}]"#] {
        assert!(json::commands(json.as_bytes()).is_err(), "{json}");
    }
}
