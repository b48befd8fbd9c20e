//! Builds and parses all row keys. Numbers are big-endian, so that byte order matches numeric order.

use super::{SharedKind, ValueKind};
use crate::command::StepId;
use crate::document::DocumentKind;
use crate::id::TaskId;

/// Appends a length-prefixed tenant name, which must be at most 255 bytes long.
pub fn tenant(tenant: &str, out: &mut Vec<u8>) {
    let length = u8::try_from(tenant.len()).expect("a name in a row key must be at most 255 bytes long");
    out.push(length);
    out.extend_from_slice(tenant.as_bytes());
}

/// Returns the key of a task's row. Task ids are unique across tenants, so the key has no tenant prefix.
pub fn task(id: TaskId) -> Vec<u8> {
    id.to_vec()
}

pub fn value(id: TaskId, kind: ValueKind, attempt: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(16 + 1 + 4);
    key.extend_from_slice(&id.0);
    key.push(kind as u8);
    if kind == ValueKind::Log {
        key.extend_from_slice(&attempt.to_be_bytes());
    }
    key
}

/// Returns the key of a step's row. Its prefix is [`value`] with [`ValueKind::Step`].
pub fn step(id: TaskId, number: u32) -> Vec<u8> {
    [&id.0[..], &[ValueKind::Step as u8], &number.to_be_bytes()].concat()
}

/// Returns the key of a step's index row. Its prefix is [`value`] with [`ValueKind::StepIndex`]. The step's name and key must be
/// at most 255 bytes long.
pub fn step_index(id: TaskId, step: &StepId) -> Vec<u8> {
    let mut key = value(id, ValueKind::StepIndex, 0);
    tenant(&step.name, &mut key);
    tenant(&step.key, &mut key);
    key.extend_from_slice(&step.n.to_be_bytes());
    key
}

/// Returns the key of the page of a map that begins with the item at `position`.
pub fn map_page(id: TaskId, round: u64, position: u32) -> Vec<u8> {
    [&id.0[..], &[ValueKind::MapPage as u8], &round.to_be_bytes(), &position.to_be_bytes()].concat()
}

/// Returns the key of a queued signal. Its prefix is [`value`] with [`ValueKind::QueuedSignal`].
pub fn queued_signal(id: TaskId, sequence: u64) -> Vec<u8> {
    [&id.0[..], &[ValueKind::QueuedSignal as u8], &sequence.to_be_bytes()].concat()
}

/// Returns the key of the row which records that a task has received a signal broadcast to its tenant. Its prefix is [`value`]
/// with [`ValueKind::Heard`].
pub fn heard(id: TaskId, signal: &str) -> Vec<u8> {
    [&id.0[..], &[ValueKind::Heard as u8], signal.as_bytes()].concat()
}

/// Returns the key of a task's reference count for a blob. Its prefix is [`value`] with [`ValueKind::BlobUse`].
pub fn blob_use(id: TaskId, sha256: &str) -> Vec<u8> {
    [&id.0[..], &[ValueKind::BlobUse as u8], sha256.as_bytes()].concat()
}

pub fn proposer(proposer: u64) -> Vec<u8> {
    proposer.to_be_bytes().to_vec()
}

pub fn proposer_outcomes(proposer: u64, entry_index: u64) -> Vec<u8> {
    [proposer.to_be_bytes(), entry_index.to_be_bytes()].concat()
}

pub fn tenant_scoped(tenant_name: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + tenant_name.len() + name.len());
    tenant(tenant_name, &mut key);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Splits a key built by [`tenant_scoped`] into the tenant and the name.
pub fn scoped_name(key: &[u8]) -> Option<(&str, &str)> {
    let (length, rest) = key.split_first()?;
    let (tenant, name) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(tenant).ok()?, std::str::from_utf8(name).ok()?))
}

/// Returns the key prefix of all rows of one kind, such as all locks or all leases.
pub fn all_shared(kind: SharedKind) -> Vec<u8> {
    vec![0, kind as u8]
}

/// Returns the row key of a lock, lease, budget or similar object. `name` is usually built with [`tenant_scoped`], with a suffix
/// for some kinds.
pub fn shared(kind: SharedKind, name: &[u8]) -> Vec<u8> {
    [&[0, kind as u8], name].concat()
}

pub fn budget_split(tenant_name: &str, id: &str) -> Vec<u8> {
    shared(SharedKind::BudgetSplit, &tenant_scoped(tenant_name, id))
}

pub fn reuse(tenant_name: &str, digest: &[u8]) -> Vec<u8> {
    shared(SharedKind::Reuse, &[&tenant_scoped(tenant_name, ""), digest].concat())
}

/// Returns the key of a user's session.
pub fn conversation(tenant_name: &str, name: &str) -> Vec<u8> {
    shared(SharedKind::Conversation, &tenant_scoped(tenant_name, name))
}

/// Returns the tenant and the name from a key that [`conversation`] has built, or `None` for any other key.
pub fn conversation_name(row_key: &[u8]) -> Option<(&str, &str)> {
    scoped_name(row_key.strip_prefix(&[0, SharedKind::Conversation as u8])?)
}

/// Returns the key of a session's state or item. The session's name must be at most 255 bytes long.
pub fn conversation_value(tenant_name: &str, name: &str, number: u64) -> Vec<u8> {
    let mut key = all_shared(SharedKind::ConversationValue);
    tenant(tenant_name, &mut key);
    tenant(name, &mut key);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// Returns the row name of an audit record. Names sort newest first.
pub fn audit(revision: u64) -> Vec<u8> {
    (!revision).to_be_bytes().to_vec()
}

/// Returns the row name of a conflict record. Within a tenant, names sort newest first.
pub fn conflict(tenant_name: &str, revision: u64, position: u32) -> Vec<u8> {
    let mut name = tenant_scoped(tenant_name, "");
    name.extend_from_slice(&(!revision).to_be_bytes());
    name.extend_from_slice(&(!position).to_be_bytes());
    name
}

/// Returns the revision and position from the row name of a conflict record.
pub fn conflict_at_end(name: &[u8]) -> Option<(u64, u32)> {
    let (revision, position) = name.get(name.len().checked_sub(12)?..)?.split_at(8);
    Some((!u64::from_be_bytes(revision.try_into().ok()?), !u32::from_be_bytes(position.try_into().ok()?)))
}

/// Returns the row key prefix for the history of the tenant's keys that start with `prefix`. It extends [`all_shared`].
pub fn key_history_prefix(tenant_name: &str, prefix: &str) -> Vec<u8> {
    shared(SharedKind::KeyHistory, &tenant_scoped(tenant_name, prefix))
}

/// Returns the name of a key's history row. A NUL, which no key contains, terminates the key. Revisions sort newest first.
pub fn key_history(tenant_name: &str, name: &str, revision: u64) -> Vec<u8> {
    let mut out = tenant_scoped(tenant_name, name);
    out.push(0);
    out.extend_from_slice(&(!revision).to_be_bytes());
    out
}

/// Extracts the key's name from the row key of a history row. `tenant_prefix` is [`key_history_prefix`] with an empty prefix.
pub fn key_of_history<'a>(row_key: &'a [u8], tenant_prefix: &[u8]) -> Option<&'a str> {
    let named = row_key.get(tenant_prefix.len()..row_key.len().checked_sub(9)?)?;
    std::str::from_utf8(named).ok()
}

/// Returns the key prefix of all documents of one kind. It cannot collide with client keys, because their tenant is never empty.
pub fn documents(kind: DocumentKind) -> Vec<u8> {
    vec![0, kind as i32 as u8]
}

pub fn document(kind: DocumentKind, tenant_name: &str, name: &str) -> Vec<u8> {
    [documents(kind), tenant_scoped(tenant_name, name)].concat()
}

/// Returns the tenant and the name from a document's row key.
pub fn document_name(key: &[u8]) -> Option<(&str, &str)> {
    tenant_and_name(key.get(2..)?)
}

/// Splits a key built by [`tenant_scoped`] into the tenant and the name.
pub fn tenant_and_name(key: &[u8]) -> Option<(&str, &str)> {
    scoped_name(key)
}

pub fn event(revision: u64) -> Vec<u8> {
    revision.to_be_bytes().to_vec()
}
