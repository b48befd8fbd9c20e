//! Replicated keys, with conditional reads, writes and deletes, attachment to leases, and history.
//!
//! A replaced or deleted value stays in the history for as long as the event that replaced it. Every revision that a watch can
//! replay can therefore also be read, and both are deleted together by [`StateContext::forget_key_history`]. The lease index
//! lists exactly the keys whose rows name that lease.

use codec::command::{DeleteKey, GetKey, KeyCondition, PutKey};
use codec::row::{self, Cf, Event, EventKind, EventRow, KeyRow, LeaseRow, SharedKind, index, key, row_hash};
use codec::{Outcome, Refusal};

use crate::Signal;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{KEY_BYTES_MAX, KEY_VALUE_BYTES_MAX, NAME_BYTES_MAX};
use crate::core::state_context::StateContext;
use crate::core::version::KEY_HISTORY_VERSION;
use crate::state::entities::check_tenant;

/// A key's stored row and its hash.
pub(super) struct Found {
    pub(super) row: KeyRow,
    hash: u128,
}

pub(crate) fn with_row(outcome: Outcome, row: &KeyRow) -> Outcome {
    Outcome { key_revision: row.revision, create_revision: row.create_revision, key_version: row.version, ..outcome }
}

pub(crate) fn size_of_key(name: &str, row: &KeyRow) -> i64 {
    i64::try_from(name.len() + row.value.len()).unwrap_or(i64::MAX)
}

/// Checks a precondition. If it fails, rejects the command and reports the current revision and version.
pub(crate) fn check(condition: Option<&KeyCondition>, found: Option<&KeyRow>, what: &str) -> ApplyResult {
    let holds = match condition {
        None => true,
        Some(KeyCondition::Revision(revision)) => found.is_some_and(|row| row.revision == *revision),
        Some(KeyCondition::Absent(_)) => found.is_none(),
    };
    if holds {
        return Ok(());
    }
    let detail = match (condition, found) {
        (_, None) => format!("the {what} does not exist"),
        (Some(KeyCondition::Absent(_)), Some(_)) => format!("the {what} exists"),
        (_, Some(_)) => format!("the {what} has another revision"),
    };
    let refused = Outcome::refused(Refusal::PreconditionFailed, "", detail);
    Err(crate::core::apply_context::Stop::Refused(Box::new(with_row(refused, found.unwrap_or(&KeyRow::default())))))
}

impl StateContext<'_> {
    pub(crate) fn put_key(&mut self, command: &PutKey) -> ApplyResult<Outcome> {
        let (tenant, name) = (&command.tenant, &command.key);
        let found = self.find_key(tenant, name)?;
        check(command.condition.as_ref(), found.as_ref().map(|f| &f.row), "key")?;
        if self.keeps_key_history() && command.value.len() > KEY_VALUE_BYTES_MAX {
            return refuse(Refusal::Invalid, "/value", format!("at most {KEY_VALUE_BYTES_MAX} bytes"));
        }
        if !command.lease.is_empty() && !self.lease_stands(tenant, &command.lease) {
            return refuse(Refusal::NotFound, "/lease", "the lease has ended");
        }
        let revision = self.revision;
        let before = found.as_ref().map(|f| &f.row);
        let row = KeyRow {
            value: command.value.clone(),
            revision,
            create_revision: before.map_or(revision, |row| row.create_revision),
            version: before.map_or(0, |row| row.version) + 1,
            lease: command.lease.clone(),
            replaced_revision: 0,
        };
        self.resize_key(tenant, before.map_or(0, |row| size_of_key(name, row)), size_of_key(name, &row))?;
        self.attach(tenant, name, before.map_or("", |row| &row.lease), &row.lease);
        let old = found.as_ref().map(|f| f.hash);
        self.write(Cf::Key, key::tenant_scoped(tenant, name), Some(row::encode(&row)), old);
        let replaced = self.archive_key(tenant, name, found);
        let outcome = with_row(Outcome::accepted(revision), &row);
        self.key_event(EventKind::KeyPut, tenant, name, row, replaced);
        Ok(outcome)
    }

    pub(crate) fn delete_key(&mut self, command: &DeleteKey) -> ApplyResult<Outcome> {
        let found = self.find_key(&command.tenant, &command.key)?;
        check(command.condition.as_ref(), found.as_ref().map(|f| &f.row), "key")?;
        let Some(found) = found else { return refuse(Refusal::NotFound, "", "the key does not exist") };
        let outcome = with_row(Outcome::accepted(self.revision), &found.row);
        self.remove_key(&command.tenant, &command.key, found);
        Ok(outcome)
    }

    /// Reads a key for a transaction. A key that does not exist has revision 0.
    pub(super) fn get_key(&self, command: &GetKey) -> ApplyResult<Outcome> {
        let found = self.find_key(&command.tenant, &command.key)?;
        let row = found.map(|f| f.row).unwrap_or_default();
        let outcome = with_row(Outcome::accepted(self.revision), &row);
        Ok(Outcome { value: row.value, lease: row.lease, ..outcome })
    }

    pub(super) fn remove_key(&mut self, tenant: &str, name: &str, found: Found) {
        self.count_key_bytes(tenant, -size_of_key(name, &found.row));
        self.attach(tenant, name, &found.row.lease, "");
        self.write(Cf::Key, key::tenant_scoped(tenant, name), None, Some(found.hash));
        let row = KeyRow { value: Vec::new(), lease: String::new(), ..found.row };
        let replaced = self.archive_key(tenant, name, Some(found));
        self.key_event(EventKind::KeyDeleted, tenant, name, row, replaced);
    }

    pub(super) fn find_key(&self, tenant: &str, name: &str) -> ApplyResult<Option<Found>> {
        // The empty tenant must be rejected, because it holds the configuration documents.
        check_tenant(tenant)?;
        if name.is_empty() || name.len() > KEY_BYTES_MAX {
            return refuse(Refusal::Invalid, "/key", format!("a key has 1 to {KEY_BYTES_MAX} bytes"));
        }
        if self.keeps_key_history() && name.contains('\0') {
            return refuse(Refusal::Invalid, "/key", "a key holds no NUL character");
        }
        let row_key = key::tenant_scoped(tenant, name);
        let Some(value) = self.view.get(Cf::Key, &row_key)? else { return Ok(None) };
        let row = row::decode(&value)
            .map_err(|e| codec::row::ReadError::Damaged(format!("the stored row of key {name:?} cannot be decoded: {e}")))?;
        Ok(Some(Found { row, hash: row_hash(Cf::Key, &row_key, &value) }))
    }

    fn keeps_key_history(&self) -> bool {
        self.machine.meta().machine_version >= KEY_HISTORY_VERSION
    }

    /// Moves a key from one lease to another in the lease index. An empty string means no lease.
    fn attach(&mut self, tenant: &str, name: &str, before: &str, after: &str) {
        if before == after {
            return;
        }
        for (lease, there) in [(before, false), (after, true)] {
            if !lease.is_empty() {
                let index_key = index::by_lease(&key::tenant_scoped(tenant, lease), name);
                self.write(Cf::Index, index_key, there.then(Vec::new), None);
            }
        }
    }

    fn lease_stands(&self, tenant: &str, id: &str) -> bool {
        id.len() <= NAME_BYTES_MAX && self.entity::<LeaseRow>(&key::tenant_scoped(tenant, id)).is_some_and(|lease| !lease.ending)
    }

    /// Saves a key's previous row in the history and returns its revision, or 0 if nothing was saved. A row written by the
    /// current command is not saved, because no reader could have seen it.
    fn archive_key(&mut self, tenant: &str, name: &str, found: Option<Found>) -> u64 {
        let Some(Found { row, .. }) = found.filter(|f| self.keeps_key_history() && f.row.revision != self.revision) else {
            return 0;
        };
        let past = key::shared(SharedKind::KeyHistory, &key::key_history(tenant, name, row.revision));
        let replaced = row.revision;
        self.write(Cf::Key, past, Some(row::encode(&KeyRow { replaced_revision: self.revision, ..row })), None);
        replaced
    }

    /// Deletes the key history that belongs to an event row that retention is deleting. Returns the number of rows deleted.
    pub(crate) fn forget_key_history(&mut self, event_row: &[u8]) -> ApplyResult<usize> {
        if !self.keeps_key_history() {
            return Ok(0);
        }
        // Few events concern a key, so look for one before decoding every event in full.
        if !EventRow::may_have_key_events(event_row) {
            return Ok(0);
        }
        let decoded = row::decode::<EventRow>(event_row);
        let events = decoded.map_err(|e| codec::row::ReadError::Damaged(format!("an event row cannot be decoded: {e}")))?.events;
        let mut forgotten = 0;
        for event in events.iter().filter(|event| event.replaced > 0) {
            let name = String::from_utf8_lossy(&event.id);
            self.write_unlisted(SharedKind::KeyHistory, &key::key_history(&event.tenant, &name, event.replaced), None)?;
            forgotten += 1;
        }
        Ok(forgotten)
    }

    fn key_event(&mut self, kind: EventKind, tenant: &str, name: &str, row: KeyRow, replaced: u64) {
        self.events.push(&Event {
            kind: kind as i32,
            id: name.as_bytes().to_vec(),
            tenant: tenant.to_owned(),
            value: row.value,
            key_version: row.version,
            create_revision: row.create_revision,
            replaced,
            lease: row.lease,
            ..Event::default()
        });
        self.signals.push(Signal::Key { tenant: tenant.to_owned(), key: name.to_owned() });
    }
}
