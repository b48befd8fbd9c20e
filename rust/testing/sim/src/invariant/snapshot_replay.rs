//! Checks that a node's state is correct after it was installed from a snapshot or reloaded from disk. Its rows and its in-memory
//! data must be identical to those of the reference state machine, which applied every log entry.

use codec::row::{Cf, MetaRow, StateRead};
use machine::Machine;

use super::replay::Replay;
use super::{Check, broken};
use crate::host::{Host, Part};

const NAME: &str = "snapshot equals replay";

pub fn received(meta: &MetaRow, replay: &Replay) -> Check {
    match replay.entry(meta.applied_index) {
        Some(entry) if (entry.term, entry.state.as_slice()) == (meta.applied_term, meta.hash.as_slice()) => Ok(()),
        entry => broken(
            NAME,
            format!(
                "snapshot {} of term {} does not match the replay, which has {entry:?}",
                meta.applied_index, meta.applied_term
            ),
        ),
    }
}

/// Checks that every member's rows and in-memory state equal those of the reference state machine. Also checks that loading a new
/// state machine from the rows gives the same in-memory state. Call this once all nodes have applied the whole log.
pub fn rows_equal(hosts: &[Host], replay: &Replay) -> Check {
    for host in hosts.iter().filter(|h| h.part == Part::Member && !h.disk.is_rotten()) {
        for cf in Cf::ALL {
            let mut expected = replay.rows.family(cf);
            let mut bad = None;
            let scanned = host.disk.state.scan(cf, b"", b"", &mut |key, value| {
                let next = expected.next();
                if next != Some((key, value)) {
                    bad = Some(format!("{} has a different row {} {key:02x?}", host.node_id, cf.name()));
                }
                bad.is_none()
            });
            if let Err(error) = scanned {
                return broken(NAME, error.to_string());
            }
            let missing = || expected.next().map(|(key, _)| format!("{} lacks row {} {key:02x?}", host.node_id, cf.name()));
            if let Some(text) = bad.or_else(missing) {
                return broken(NAME, text);
            }
        }
        let Some(machine) = host.process.as_ref().and_then(|p| p.apply.machine()) else { continue };
        if let Some(part) = machine.difference(replay.machine()) {
            return broken(NAME, format!("{}: the {part} in memory differ from the replay's", host.node_id));
        }
    }
    let rebuilt = match Machine::load(&replay.rows) {
        Ok(rebuilt) => rebuilt,
        Err(error) => return broken(NAME, error.to_string()),
    };
    match rebuilt.difference(replay.machine()) {
        None => Ok(()),
        Some(part) => broken(NAME, format!("the {part} rebuilt from rows differ from those in memory")),
    }
}
