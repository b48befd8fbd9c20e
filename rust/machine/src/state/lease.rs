//! Leases on keys. A lease is granted for a limited time and can be renewed or revoked. When it ends, its keys are deleted.

use std::sync::Arc;

use codec::command::{GrantLease, RenewLease, RevokeLease};
use codec::row::{Cf, LeaseRow, index};
use codec::{Outcome, Refusal};

use crate::cluster::shares::Stock;
use crate::core::apply_context::{ApplyResult, broken, refuse};
use crate::core::limits::{LEASE_BYTES_DELETED_MAX, LEASE_KEYS_DELETED_MAX, LEASE_TTL_MS};
use crate::core::state_context::StateContext;
use crate::state::entities::{Entity, entity_name};

impl Entity for LeaseRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.expires_cluster_us)
    }
}

/// The number and total size of the keys that the current command has deleted because their leases ended.
#[derive(Default)]
pub(crate) struct DeletedKeys {
    count: usize,
    bytes: usize,
}

fn with_lease(outcome: Outcome, row: &LeaseRow) -> Outcome {
    Outcome { key_revision: row.revision, create_revision: row.create_revision, ..outcome }
}

impl StateContext<'_> {
    pub(crate) fn grant_lease(&mut self, command: &GrantLease) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        if !LEASE_TTL_MS.contains(&command.ttl_ms) {
            let (least, most) = (LEASE_TTL_MS.start(), LEASE_TTL_MS.end());
            return refuse(Refusal::Invalid, "/ttl_ms", format!("must be from {least} to {most}"));
        }
        if let Some(row) = self.entity::<LeaseRow>(&name) {
            if row.ending {
                return refuse(Refusal::Exists, "/id", "a lease with this id has ended, and its keys are being deleted");
            }
            if row.ttl_ms != command.ttl_ms {
                return refuse(Refusal::Exists, "/id", "there is a lease with this id and another ttl_ms");
            }
            return Ok(with_lease(Outcome { replayed: true, ..Outcome::accepted(self.revision) }, &row));
        }
        self.check_one_more(Stock::Leases, &command.tenant)?;
        let row = LeaseRow {
            ttl_ms: command.ttl_ms,
            expires_cluster_us: self.cluster_us + command.ttl_ms * 1_000,
            revision: self.revision,
            create_revision: self.revision,
            ending: false,
        };
        let outcome = with_lease(Outcome::accepted(self.revision), &row);
        self.upsert(name, row);
        Ok(outcome)
    }

    pub(crate) fn renew_lease(&mut self, command: &RenewLease) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let row = self.standing_lease(&name)?;
        let row = LeaseRow {
            expires_cluster_us: self.cluster_us + row.ttl_ms * 1_000,
            revision: self.revision,
            ..LeaseRow::clone(&row)
        };
        let outcome = with_lease(Outcome::accepted(self.revision), &row);
        self.upsert(name, row);
        Ok(outcome)
    }

    pub(crate) fn revoke_lease(&mut self, command: &RevokeLease) -> ApplyResult<Outcome> {
        let name = entity_name(&command.tenant, "/id", &command.id)?;
        let row = self.standing_lease(&name)?;
        self.end_lease(name)?;
        Ok(with_lease(Outcome::accepted(self.revision), &row))
    }

    fn standing_lease(&self, name: &[u8]) -> ApplyResult<Arc<LeaseRow>> {
        match self.entity::<LeaseRow>(name).filter(|lease| !lease.ending) {
            Some(lease) => Ok(lease),
            None => refuse(Refusal::NotFound, "", "the lease has ended"),
        }
    }

    /// Ends a lease and deletes its keys. If there are too many for one command, the lease becomes due again immediately.
    pub(crate) fn end_lease(&mut self, name: Vec<u8>) -> ApplyResult {
        let prefix = index::by_lease_prefix(&name);
        let tenant_bytes = 1 + usize::from(name[0]);
        let tenant = String::from_utf8_lossy(&name[1..tenant_bytes]).into_owned();
        let mut deleted = 0;
        let keys = self.view.scan(Cf::Index, &prefix, &prefix, LEASE_KEYS_DELETED_MAX - self.deleted_keys.count + 1)?;
        for (index_key, _) in &keys {
            if self.deleted_keys.count == LEASE_KEYS_DELETED_MAX || self.deleted_keys.bytes > LEASE_BYTES_DELETED_MAX {
                break;
            }
            let key_name = String::from_utf8_lossy(&index_key[prefix.len()..]);
            let Some(found) = self.find_key(&tenant, &key_name)? else {
                return broken(format!("the key {key_name:?} has a lease and no row"));
            };
            deleted += 1;
            self.deleted_keys.count += 1;
            self.deleted_keys.bytes += found.row.value.len();
            self.remove_key(&tenant, &key_name, found);
        }
        let lease = self.entity::<LeaseRow>(&name).filter(|_| deleted < keys.len());
        if deleted == 0 && lease.as_ref().is_some_and(|lease| lease.ending) {
            // This command has already deleted as many keys as it may, for other leases. This lease's timer is still due, so a
            // later command deletes its keys.
            return Ok(());
        }
        let rest = lease.map(|lease| LeaseRow {
            expires_cluster_us: self.cluster_us + 1,
            revision: self.revision,
            ending: true,
            ..LeaseRow::clone(&lease)
        });
        self.set_entity::<LeaseRow>(name, rest);
        Ok(())
    }
}
