//! Exports Rust enums to Python as `IntEnum` classes, so that their values are defined only in Rust.

use codec::Refusal;
use codec::row::{AgentStatus, Status};
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// The kind of a notification from the node to Python. Each notification is a tuple whose first item is this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Notice {
    Proposed,
    Readable,
    Beaten,
    Task,
    Agent,
    Events,
    Done,
    Leader,
    Stopped,
    Schedules,
    Lock,
    Blob,
    Blobs,
    Session,
    Service,
}

const NOTICES: [Notice; 15] = [
    Notice::Proposed,
    Notice::Readable,
    Notice::Beaten,
    Notice::Task,
    Notice::Agent,
    Notice::Events,
    Notice::Done,
    Notice::Leader,
    Notice::Stopped,
    Notice::Schedules,
    Notice::Lock,
    Notice::Blob,
    Notice::Blobs,
    Notice::Session,
    Notice::Service,
];

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ProposalEnd {
    Applied,
    OutcomeUnknown,
    NoLeader,
    Refused,
}

const ENDS: [ProposalEnd; 4] = [ProposalEnd::Applied, ProposalEnd::OutcomeUnknown, ProposalEnd::NoLeader, ProposalEnd::Refused];

/// Upper bound for enumerating `Refusal` values, whose numbers are not contiguous.
const REFUSAL_MAX: i32 = 255;

/// Adds the enumerations to the module.
pub fn add(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let refusals = (0..=REFUSAL_MAX).filter_map(|number| Some((Refusal::try_from(number).ok()?, number)));
    enumeration(module, "Refusal", refusals.map(|(refusal, number)| (format!("{refusal:?}"), number)))?;
    enumeration(module, "TaskStatus", Status::ALL.iter().map(|status| (format!("{status:?}"), *status as i32)))?;
    let agents = (0..=REFUSAL_MAX).filter_map(|number| Some((AgentStatus::try_from(number).ok()?, number)));
    enumeration(module, "AgentStatus", agents.map(|(status, number)| (format!("{status:?}"), number)))?;
    enumeration(module, "Notice", NOTICES.iter().map(|notice| (format!("{notice:?}"), *notice as i32)))?;
    enumeration(module, "ProposalEnd", ENDS.iter().map(|end| (format!("{end:?}"), *end as i32)))
}

/// Creates a Python `enum.IntEnum` and adds it to the module.
fn enumeration(module: &Bound<'_, PyModule>, name: &str, members: impl Iterator<Item = (String, i32)>) -> PyResult<()> {
    let py = module.py();
    let numbers = PyDict::new(py);
    for (member, number) in members {
        numbers.set_item(constant(&member), number)?;
    }
    let options = PyDict::new(py);
    options.set_item("module", "taskquorum_server._native")?;
    let made = py.import("enum")?.getattr("IntEnum")?.call((name, numbers), Some(&options))?;
    module.add(name, made)
}

/// Converts a variant name such as `StaleEpoch` to a constant name such as `STALE_EPOCH`.
fn constant(variant: &str) -> String {
    let mut name = String::new();
    for (at, letter) in variant.char_indices() {
        if at > 0 && letter.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(letter.to_ascii_uppercase());
    }
    name
}
