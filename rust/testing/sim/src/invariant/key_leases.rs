//! Checks that a key does not outlive its lease.

use codec::row::{self, Cf, KeyRow, SharedKind, StateRead, key};

use super::replay::Replay;
use super::{Check, broken};

pub fn at_the_end(replay: &Replay) -> Check {
    let mut leased = Vec::new();
    let scanned = replay.rows.scan(Cf::Key, &[], &[1], &mut |row_key, value| {
        let row: KeyRow = row::decode(value).expect("a key row should decode");
        if !row.lease.is_empty() {
            let tenant = &row_key[..1 + usize::from(row_key[0])];
            leased.push([tenant, row.lease.as_bytes()].concat());
        }
        true
    });
    scanned.expect("in-memory reads cannot fail");
    for lease in leased {
        if replay.rows.get(Cf::Key, &key::shared(SharedKind::Lease, &lease)).ok().flatten().is_none() {
            return broken(
                "a key goes with its lease",
                format!("a key still exists although its lease {} has ended", String::from_utf8_lossy(&lease)),
            );
        }
    }
    Ok(())
}
