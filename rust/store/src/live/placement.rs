//! Reads the few fields that the in-memory indexes need from an encoded task row. Decoding the whole row would cost more than
//! writing it.

use codec::frame::VERSION;
use codec::row::Status;

/// The tags of these fields in [`codec::row::TaskRow`]. A row stores its fields in the order of their tags.
const TENANT: u64 = 1;
const STATUS: u64 = 5;
const ASSIGNED_AGENT_ID: u64 = 6;
const CREATED_WALL_US: u64 = 7;
const AHEAD_AGENT_ID: u64 = 100;

/// The fields that decide where a live task is listed. Both names are at most 255 bytes long.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Placement<'r> {
    pub tenant: &'r [u8],
    pub status: Status,
    pub created_wall_us: u64,
    /// The agent that holds or has prefetched the task, or nothing.
    pub agent_id: &'r [u8],
}

impl<'r> Placement<'r> {
    /// Returns `None` if the task has ended. It also does so for a malformed row, which the state machine reports when it loads.
    pub(super) fn of_live_task(value: &'r [u8]) -> Option<Self> {
        let mut rest = value.strip_prefix(&[VERSION])?;
        let mut found = Self { tenant: &[], status: Status::Blocked, created_wall_us: 0, agent_id: &[] };
        while !rest.is_empty() {
            let (tag, number, bytes) = field(&mut rest)?;
            let is_held = found.status.held();
            match tag {
                TENANT => found.tenant = bytes,
                STATUS => found.status = *Status::ALL.get(usize::try_from(number).ok()?).filter(|status| !status.ended())?,
                ASSIGNED_AGENT_ID if is_held => found.agent_id = bytes,
                CREATED_WALL_US => found.created_wall_us = number,
                AHEAD_AGENT_ID if !is_held => found.agent_id = bytes,
                _ => {}
            }
            if tag >= if is_held { CREATED_WALL_US } else { AHEAD_AGENT_ID } {
                break;
            }
        }
        (found.tenant.len().max(found.agent_id.len()) <= usize::from(u8::MAX)).then_some(found)
    }
}

/// Reads one protobuf field. Returns its tag, together with its value if it is a varint, or with its bytes if it is not.
fn field<'r>(rest: &mut &'r [u8]) -> Option<(u64, u64, &'r [u8])> {
    let head = varint(rest)?;
    let length = match head & 7 {
        0 => return Some((head >> 3, varint(rest)?, &[])),
        1 => 8,
        2 => usize::try_from(varint(rest)?).ok()?,
        5 => 4,
        _ => return None,
    };
    Some((head >> 3, 0, rest.split_off(..length)?))
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use codec::row::{TaskRow, encode};

    use super::*;

    #[test]
    fn the_fields_are_those_of_the_row_in_every_status() {
        for status in Status::ALL {
            let value = encode(&TaskRow {
                tenant: "research".into(),
                name: "n".repeat(300),
                status: status as i32,
                assigned_agent_id: "holder".into(),
                created_wall_us: u64::MAX - 1,
                priority: -3,
                ahead_agent_id: "next".into(),
                cancel_requested: true,
                ..TaskRow::default()
            });
            let agent_id: &[u8] = if status.held() { b"holder" } else { b"next" };
            let expected = Placement { tenant: b"research", status, created_wall_us: u64::MAX - 1, agent_id };
            assert_eq!(Placement::of_live_task(&value), (!status.ended()).then_some(expected));
            assert_eq!(Placement::of_live_task(&value[..100]), None, "a row that is cut off is malformed");
        }
    }
}
