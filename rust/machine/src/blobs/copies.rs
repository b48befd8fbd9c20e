//! The lifecycle of a blob: it is registered, copied until it is durably stored, and deleted once nothing refers to it.
//!
//! A blob counts as stored only when a majority of the voters, or the bucket, has reported a copy
//! (invariants.md: blob-on-majority).
//! A blob's row is created before any of its files, and the file names include the row's creation revision. A
//! node that has applied that revision and finds no row can therefore delete the file without relying on its clock.

use std::ops::Bound;

use codec::blob::is_sha256;
use codec::command::{BeginBlob, BlobCopy, BlobId, DeleteBlob, ReportBlob};
use codec::row::{BlobRow, BlobUsageRow, MemberRow, MemberState, key};
use codec::{Outcome, Refusal};

use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{BLOB_BYTES_MAX, BLOB_UPLOAD_KEPT_US};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, check_tenant};
use crate::{Machine, Signal};

impl Entity for BlobRow {
    fn due_us(&self) -> Option<u64> {
        (self.references == 0).then_some(self.kept_until_cluster_us)
    }

    fn ended_bytes(&self) -> u64 {
        super::ended_tasks::ended_bytes(self)
    }
}

impl Entity for BlobUsageRow {}

fn blob_name(tenant: &str, sha256: &str) -> ApplyResult<Vec<u8>> {
    check_tenant(tenant)?;
    if !is_sha256(sha256) {
        return refuse(Refusal::Invalid, "/sha256", "must be 64 hexadecimal digits in lower case");
    }
    Ok(key::tenant_scoped(tenant, sha256))
}

impl StateContext<'_> {
    /// Deletes an unreferenced blob at a client's request, so that it no longer counts toward the tenant's limit.
    pub(crate) fn delete_unused_blob(&mut self, command: &DeleteBlob) -> ApplyResult<Outcome> {
        let name = blob_name(&command.tenant, &command.sha256)?;
        match self.entity::<BlobRow>(&name).map(|row| row.references) {
            None => refuse(Refusal::NotFound, "", format!("the tenant has no blob {}", command.sha256)),
            Some(0) => {
                self.delete_blob(&name);
                Ok(Outcome::accepted(self.revision))
            }
            Some(references) => refuse(
                Refusal::WrongState,
                "",
                format!("{references} stored values refer to the blob; it can be deleted once none does"),
            ),
        }
    }

    pub(crate) fn begin_blob(&mut self, command: &BeginBlob) -> ApplyResult<Outcome> {
        let name = blob_name(&command.tenant, &command.sha256)?;
        if command.bytes > BLOB_BYTES_MAX {
            return refuse(Refusal::Invalid, "/bytes", format!("a blob has at most {BLOB_BYTES_MAX} bytes"));
        }
        let kept_until_cluster_us = self.cluster_us.saturating_add(BLOB_UPLOAD_KEPT_US);
        match self.entity::<BlobRow>(&name) {
            Some(row) if row.bytes == command.bytes => {
                self.upsert(name, BlobRow { kept_until_cluster_us, ..BlobRow::clone(&row) });
                return Ok(Outcome::accepted(self.revision));
            }
            Some(row) if row.stored || !row.holders.is_empty() => {
                return refuse(Refusal::Invalid, "/bytes", format!("the blob with this SHA-256 has {} bytes", row.bytes));
            }
            // An earlier upload declared a different size, but no stored copy confirmed it, so start again.
            Some(_) => self.delete_blob(&name),
            None => {}
        }
        self.reserve_blob(&command.tenant, command.bytes)?;
        let row = BlobRow { bytes: command.bytes, create_revision: self.revision, kept_until_cluster_us, ..BlobRow::default() };
        self.upsert(name, row);
        Ok(Outcome::accepted(self.revision))
    }

    fn reserve_blob(&mut self, tenant: &str, bytes: u64) -> ApplyResult {
        self.check_one_more(Stock::Blobs, tenant)?;
        let name = key::tenant_scoped(tenant, "");
        let used = self.entity::<BlobUsageRow>(&name).map(|row| *row).unwrap_or_default();
        if let Some(max) = self.machine.documents.tenant(tenant).max_blob_bytes.filter(|max| used.bytes + bytes > *max) {
            let detail = format!("the tenant's blobs have {} bytes, and its max_blob_bytes is {max}", used.bytes);
            return refuse(Refusal::TenantLimit, "/bytes", detail);
        }
        self.upsert(name, BlobUsageRow { blobs: used.blobs + 1, bytes: used.bytes + bytes });
        Ok(())
    }

    pub(crate) fn report_blob(&mut self, command: &ReportBlob) -> ApplyResult<Outcome> {
        let id = command.id.clone().unwrap_or_default();
        let name = blob_name(&id.tenant, &id.sha256)?;
        let Some(before) = self.entity::<BlobRow>(&name).filter(|row| row.create_revision == id.create_revision) else {
            return refuse(Refusal::NotFound, "", "the blob was deleted");
        };
        let mut row = BlobRow::clone(&before);
        row.holders.retain(|holder| *holder != command.raft_id || command.copy() == BlobCopy::NotInBucket);
        match command.copy() {
            BlobCopy::NotInBucket => row.in_bucket = false,
            BlobCopy::InBucket => row.in_bucket = true,
            BlobCopy::OnNode => row.holders.push(command.raft_id),
            BlobCopy::Missing => {}
        }
        row.holders.retain(|holder| !row.in_bucket && self.machine.member_with(*holder).is_some());
        row.holders.sort_unstable();
        row.stored |= row.in_bucket || self.machine.is_majority(&row.holders);
        if row != *before {
            self.upsert(name, row);
            self.signals.push(Signal::Blob(id));
        }
        Ok(Outcome::accepted(self.revision))
    }

    /// Deletes a blob's row and emits a notification, upon which each node deletes its own copy of the file.
    pub(crate) fn delete_blob(&mut self, name: &[u8]) {
        let (Some(row), Some((tenant, sha256))) = (self.entity::<BlobRow>(name), key::scoped_name(name)) else { return };
        let usage = key::tenant_scoped(tenant, "");
        let used = self.entity::<BlobUsageRow>(&usage).filter(|used| used.blobs > 1);
        self.set_entity(usage, used.map(|used| BlobUsageRow { blobs: used.blobs - 1, bytes: used.bytes - row.bytes }));
        self.delete::<BlobRow>(name.to_vec());
        let id = BlobId { tenant: tenant.into(), sha256: sha256.into(), create_revision: row.create_revision };
        self.signals.push(Signal::Blob(id));
    }

    /// Adjusts blob rows after restoring a backup. Unreferenced blobs are deleted, and the rest are marked as held by every
    /// voter.
    pub(crate) fn restore_blobs(&mut self, voters: &[u64]) {
        for (name, (row, _)) in &self.machine.entities.blobs {
            if row.references == 0 {
                self.delete_blob(name);
            } else {
                self.upsert(name.clone(), BlobRow { holders: voters.to_vec(), in_bucket: false, ..BlobRow::clone(row) });
            }
        }
    }

    /// Rejects the removal of a member that holds a blob of which no remaining member has a copy.
    pub(crate) fn check_other_copies(&self, node_id: &str, raft_id: u64) -> ApplyResult {
        let stays = |id: &u64| {
            *id != raft_id && self.machine.member_with(*id).is_some_and(|member| member.state() != MemberState::Leaving)
        };
        let blobs = self.machine.entities.blobs.values().map(|(row, _)| row);
        match blobs.filter(|row| row.stored && row.holders.contains(&raft_id) && !row.holders.iter().any(stays)).count() {
            0 => Ok(()),
            count => {
                let detail = format!("{node_id} has the only copy of {count} blobs: wait until another node has fetched them");
                refuse(Refusal::WrongState, "/node_id", detail)
            }
        }
    }
}

impl Machine {
    /// Returns the member with this Raft id, unless its data directory is lost and the member is being replaced.
    fn member_with(&self, raft_id: u64) -> Option<&MemberRow> {
        self.members().map(|(_, row)| row).find(|row| row.raft_id == raft_id && row.state() != MemberState::Replacing)
    }

    /// Returns whether `holders` includes a majority of the voters and, during a joint change, of the outgoing voters too.
    fn is_majority(&self, holders: &[u64]) -> bool {
        let configuration = self.configuration();
        let needed = |voters: &[u64]| if mutant::active("blob-stored-on-one") { 1 } else { voters.len() / 2 + 1 };
        let has = |voters: &[u64]| voters.iter().filter(|voter| holders.contains(voter)).count() >= needed(voters);
        has(&configuration.voters) && (configuration.voters_outgoing.is_empty() || has(&configuration.voters_outgoing))
    }

    /// Returns whether the bucket or any member has a copy of the blob.
    pub(super) fn has_copy(&self, row: &BlobRow) -> bool {
        row.in_bucket || row.holders.iter().any(|holder| self.member_with(*holder).is_some())
    }

    /// Returns the name of a blob that a member must still fetch before it can become a voter
    /// (invariants.md: voter-has-blobs).
    ///
    /// Blobs created after the member's row last changed are not required, because the existing voters store them. Blobs of which
    /// no member has a copy are skipped. Pass the previous result as `from`, so that repeated calls examine each blob only once.
    pub fn blob_missing_on(&self, member: &MemberRow, from: &[u8]) -> Option<&[u8]> {
        let blobs = &self.entities.blobs;
        let after = blobs.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let before = blobs.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(from)));
        let missing = |row: &BlobRow| {
            let on_nodes = row.stored && !row.in_bucket && row.create_revision < member.revision;
            on_nodes && !row.holders.contains(&member.raft_id) && self.has_copy(row)
        };
        after.chain(before).find(|(_, (row, _))| missing(row)).map(|(name, _)| name.as_slice())
    }
}
