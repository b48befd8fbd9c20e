//! Checks the codec against golden files, which hold bytes that a release has written. Every later release must decode them, and
//! must produce the same bytes unless the type has gained fields.
//!
//! Never rewrite a golden file. When a type gains a field, keep its file and the test that reads it, and add a sample under a new
//! name. `UPDATE=1` only creates missing files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::common;

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata")
}

#[test]
fn golden_files_are_read_and_written() {
    for sample in common::samples() {
        let path = folder().join(format!("{}.bin", sample.name));
        if std::env::var_os("UPDATE").is_some() && !path.exists() {
            std::fs::write(&path, &sample.bytes).expect("the file can be written");
        }
        let golden = std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        assert!((sample.reads_back)(&golden), "{} decodes to a different message", sample.name);
        assert_eq!(golden, sample.bytes, "{} is encoded differently from its golden file", sample.name);
    }
}

#[test]
fn every_file_has_a_sample() {
    let samples: BTreeSet<String> = common::samples().into_iter().map(|s| format!("{}.bin", s.name)).collect();
    let files = std::fs::read_dir(folder()).expect("the folder").map(|e| e.expect("an entry").file_name());
    let files: BTreeSet<String> = files.map(|name| name.to_string_lossy().into_owned()).filter(|n| n.ends_with(".bin")).collect();
    assert_eq!(samples, files);
}

/// A command without a sample would have no golden file. The test finds all commands by trying to decode each protobuf tag.
#[test]
fn every_command_has_a_sample() {
    use codec::{Command, Message};
    let known: BTreeSet<&str> = (1..200u32)
        .filter_map(|tag| {
            let mut bytes = Vec::new();
            prost::encoding::encode_key(tag, prost::encoding::WireType::LengthDelimited, &mut bytes);
            bytes.push(0);
            Command::decode(bytes.as_slice()).ok()?.body.map(|body| body.name())
        })
        .collect();
    let sampled: BTreeSet<&str> = common::commands::bodies().iter().map(codec::command::Body::name).collect();
    assert_eq!(sampled, known);
    assert_eq!(sampled.len(), common::commands::bodies().len());
}
