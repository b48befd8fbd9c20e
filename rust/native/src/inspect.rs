//! Implements `taskquorum inspect`, which describes a stopped node's data directory as JSON.

use std::path::Path;

use codec::command::EntryPayload;
use codec::log::{EntryKind, LogEntry};
use codec::row::{Cf, MetaRow, ReadError, StateRead, Status};
use codec::{DecodeError, Frame, FrameKind};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde_json::{Map, Value, json};
use store::meta_of;
use store::rocks::{Inspection, RocksOptions, RocksState, inspect};

use crate::convert::{failed, released};

/// Describes a stopped node's data directory and its last `entries` log entries. `_native.pyi` documents the JSON.
#[pyfunction]
pub fn inspect_directory<'py>(py: Python<'py>, directory: &str, entries: usize) -> PyResult<Bound<'py, PyBytes>> {
    let shown = released(py, || describe(Path::new(directory), entries)).map_err(failed)?;
    Ok(PyBytes::new(py, shown.to_string().as_bytes()))
}

fn describe(directory: &Path, entries: usize) -> Result<Value, String> {
    let found = inspect(directory, &RocksOptions::default(), entries).map_err(|e| e.to_string())?;
    let undecodable = |e: DecodeError| {
        format!(
            "a log entry cannot be decoded: {e}. The log is damaged or was written by a newer release. Inspect it with the \
         release that the node ran"
        )
    };
    let Inspection { identity, hard_state, base, first_index, last_entries, state, .. } = &found;
    let last_index = last_entries.last().map_or(base.index, |entry| entry.index);
    let entries = last_entries.iter().map(entry).collect::<Result<Vec<_>, _>>().map_err(undecodable)?;
    let mut shown = Map::new();
    shown.insert("directory".to_owned(), json!(base.state_dir));
    match state {
        Some(state) => describe_state(&mut shown, state)?,
        None => drop(shown.insert("rows".to_owned(), json!({}))),
    }
    Ok(json!({
        "identity": {
            "node_id": identity.node_id,
            "raft_id": hex(identity.raft_id),
            "cluster_id": hex(identity.cluster_id),
        },
        "log": {
            "term": hard_state.term,
            "vote": hex(hard_state.vote),
            "commit": hard_state.commit,
            "base_index": base.index,
            "first_index": first_index,
            "last_index": last_index,
            "entries": entries,
        },
        "state": shown,
    }))
}

fn hex(number: u64) -> String {
    format!("{number:016x}")
}

fn entry(entry: &LogEntry) -> Result<Value, DecodeError> {
    let mut commands = Vec::new();
    let kind = match entry.kind {
        EntryKind::Normal if entry.data.is_empty() => "no-op",
        EntryKind::Normal => {
            let payload: EntryPayload = Frame::decode_message(FrameKind::EntryPayload, &entry.data)?;
            commands.extend(payload.commands.iter().filter_map(|command| Some(command.body.as_ref()?.name())));
            "normal"
        }
        _ => "configuration",
    };
    Ok(json!({"index": entry.index, "term": entry.term, "kind": kind, "bytes": entry.data.len(), "commands": commands}))
}

fn describe_state(shown: &mut Map<String, Value>, state: &RocksState) -> Result<(), String> {
    let unread = |e: ReadError| format!("{}: {e}", state.path().display());
    let meta: MetaRow = meta_of(state).map_err(unread)?.unwrap_or_default();
    let configuration = meta.configuration.unwrap_or_default();
    let ids = |ids: &[u64]| ids.iter().copied().map(hex).collect::<Vec<_>>();
    let by_status = Status::ALL.iter().zip(&meta.tasks_by_status).filter(|(_, count)| **count > 0);
    let by_status: Map<String, Value> = by_status.map(|(status, count)| (status.name().to_owned(), json!(count))).collect();
    let mut rows = Map::new();
    for cf in Cf::ALL {
        let mut count = 0_u64;
        state
            .scan(cf, &[], &[], &mut |_, _| {
                count += 1;
                true
            })
            .map_err(unread)?;
        rows.insert(cf.name().to_owned(), json!(count));
    }
    let fields = json!({
        "applied_index": meta.applied_index,
        "applied_term": meta.applied_term,
        "revision": meta.revision,
        "wall_us": meta.wall_us,
        "hash": meta.hash.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
        "machine_version": meta.machine_version,
        "cluster_id": hex(meta.cluster_id),
        "voters": ids(&configuration.voters),
        "learners": ids(&configuration.learners),
        "tasks_submitted": meta.tasks_submitted,
        "tasks_by_status": by_status,
        "rows": rows,
    });
    if let Value::Object(fields) = fields {
        shown.extend(fields);
    }
    Ok(())
}
