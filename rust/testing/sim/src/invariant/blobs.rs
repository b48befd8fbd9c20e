//! Checks that a blob counts as stored only when a majority of the voters or the bucket has a copy. Also checks that its
//! reference count is exact, so that no blob is deleted too early.
//!
//! The checker tracks the copies itself from the `ReportBlob` commands, and counts references by searching the stored values.

use std::collections::{BTreeMap, BTreeSet};

use codec::blob::references;
use codec::command::{BlobCopy, Body};
use codec::row::{self, BlobRow, Cf, SharedKind, StateRead, key};

use super::replay::{Executed, Replay};
use super::rows::Rows;
use super::{Check, broken};

#[derive(Default)]
pub struct Blobs {
    /// For each blob's SHA-256, the nodes that have reported a copy and whether the bucket has one.
    reported: BTreeMap<String, (BTreeSet<u64>, bool)>,
}

/// Returns the blob rows of all tenants, keyed by SHA-256.
pub fn rows_of(rows: &Rows) -> BTreeMap<String, BlobRow> {
    let (prefix, mut found) = (key::all_shared(SharedKind::Blob), BTreeMap::new());
    let scanned = rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, value| {
        let (_, sha256) = key::scoped_name(&row_key[prefix.len()..]).unwrap_or_default();
        found.insert(sha256.to_owned(), row::decode(value).unwrap_or_default());
        true
    });
    scanned.expect("in-memory reads cannot fail");
    found
}

impl Blobs {
    pub fn command(&mut self, executed: &Executed) {
        if let Some(Body::ReportBlob(report)) = executed.accepted() {
            let (nodes, in_bucket) = self.reported.entry(report.id.clone().unwrap_or_default().sha256).or_default();
            *in_bucket |= report.copy() == BlobCopy::InBucket;
            nodes.extend((report.copy() == BlobCopy::OnNode).then_some(report.raft_id));
        }
    }

    /// Checks all blobs after a log entry. It assumes a fixed set of voters, which holds in the blobs profile.
    pub fn entry(&self, replay: &Replay) -> Check {
        if self.reported.is_empty() {
            return Ok(());
        }
        let mut found: BTreeMap<&str, u64> = BTreeMap::new();
        for (_, value) in replay.rows.family(Cf::Value).chain(replay.rows.family(Cf::Key)) {
            references(value).into_iter().for_each(|sha256| *found.entry(sha256).or_default() += 1);
        }
        let voters = replay.machine().configuration().voters.len();
        for (sha256, row) in rows_of(&replay.rows) {
            let is_safe = self.reported.get(&sha256).is_some_and(|(nodes, in_bucket)| *in_bucket || nodes.len() > voters / 2);
            if row.stored != is_safe {
                return broken(
                    "a stored blob is on a majority",
                    format!("blob {sha256} has the wrong stored flag: it is held by {:?} of {voters} voters", row.holders),
                );
            }
            let rows = found.remove(sha256.as_str()).unwrap_or(0);
            if row.references != rows {
                return broken(
                    "a blob counts its references",
                    format!("{rows} rows refer to blob {sha256}, but its reference count is {}", row.references),
                );
            }
        }
        found.keys().next().map_or(Ok(()), |sha256| {
            broken("a blob counts its references", format!("blob {sha256} is still referenced but has been deleted"))
        })
    }
}
