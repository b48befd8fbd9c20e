//! Keys of the rows: made here and nowhere else, big-endian, so that byte order is the order of the domain.

use super::{SharedKind, ValueKind};
use crate::command::StepId;
use crate::document::DocumentKind;
use crate::id::TaskId;

/// Length-prefixed tenant. Tenants are at most 255 bytes long.
pub fn tenant(tenant: &str, out: &mut Vec<u8>) {
    let length = u8::try_from(tenant.len()).expect("tenants are at most 255 bytes");
    out.push(length);
    out.extend_from_slice(tenant.as_bytes());
}

/// Task ids are unique over all tenants, so the row is found by id alone.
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

/// Below [`value`] of [`ValueKind::Step`].
pub fn step(id: TaskId, number: u32) -> Vec<u8> {
    [&id.0[..], &[ValueKind::Step as u8], &number.to_be_bytes()].concat()
}

/// Below [`value`] of [`ValueKind::StepIndex`]. Names and keys of steps are at most 255 bytes long.
pub fn step_index(id: TaskId, step: &StepId) -> Vec<u8> {
    let mut key = value(id, ValueKind::StepIndex, 0);
    tenant(&step.name, &mut key);
    tenant(&step.key, &mut key);
    key.extend_from_slice(&step.n.to_be_bytes());
    key
}

pub fn session(session: u64) -> Vec<u8> {
    session.to_be_bytes().to_vec()
}

pub fn session_outcomes(session: u64, entry_index: u64) -> Vec<u8> {
    [session.to_be_bytes(), entry_index.to_be_bytes()].concat()
}

pub fn tenant_scoped(tenant_name: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + tenant_name.len() + name.len());
    tenant(tenant_name, &mut key);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Tenant and name in a key of [`tenant_scoped`].
pub fn scoped_name(key: &[u8]) -> Option<(&str, &str)> {
    let (length, rest) = key.split_first()?;
    let (tenant, name) = rest.split_at_checked(usize::from(*length))?;
    Some((std::str::from_utf8(tenant).ok()?, std::str::from_utf8(name).ok()?))
}

/// All shared rows of a kind.
pub fn all_shared(kind: SharedKind) -> Vec<u8> {
    vec![0, kind as u8]
}

/// `name` is what tells the rows of a kind apart: [`tenant_scoped`], with more behind it for some kinds.
pub fn shared(kind: SharedKind, name: &[u8]) -> Vec<u8> {
    [&[0, kind as u8], name].concat()
}

/// The name of an operator's record: the newest first.
pub fn audit(revision: u64) -> Vec<u8> {
    (!revision).to_be_bytes().to_vec()
}

/// The name of a conflict's record: the newest first within a tenant.
pub fn conflict(tenant_name: &str, revision: u64, position: u32) -> Vec<u8> {
    let mut name = tenant_scoped(tenant_name, "");
    name.extend_from_slice(&(!revision).to_be_bytes());
    name.extend_from_slice(&(!position).to_be_bytes());
    name
}

/// Revision and position at the end of such a name.
pub fn conflict_at_end(name: &[u8]) -> Option<(u64, u32)> {
    let (revision, position) = name.get(name.len().checked_sub(12)?..)?.split_at(8);
    Some((!u64::from_be_bytes(revision.try_into().ok()?), !u32::from_be_bytes(position.try_into().ok()?)))
}

/// All past rows of a tenant's keys that begin with `prefix`; below [`all_shared`].
pub fn key_history_prefix(tenant_name: &str, prefix: &str) -> Vec<u8> {
    shared(SharedKind::KeyHistory, &tenant_scoped(tenant_name, prefix))
}

/// Name of a key's past row. No key holds a NUL, so that one ends it; newest first.
pub fn key_history(tenant_name: &str, name: &str, revision: u64) -> Vec<u8> {
    let mut out = tenant_scoped(tenant_name, name);
    out.push(0);
    out.extend_from_slice(&(!revision).to_be_bytes());
    out
}

/// The key's name in the row key of a past row that begins with `tenant_prefix`
/// ([`key_history_prefix`] of no name).
pub fn key_of_history<'a>(row_key: &'a [u8], tenant_prefix: &[u8]) -> Option<&'a str> {
    let named = row_key.get(tenant_prefix.len()..row_key.len().checked_sub(9)?)?;
    std::str::from_utf8(named).ok()
}

/// All documents of a kind. Keys of clients never begin like this: no client has an empty tenant.
pub fn documents(kind: DocumentKind) -> Vec<u8> {
    vec![0, kind as i32 as u8]
}

pub fn document(kind: DocumentKind, tenant_name: &str, name: &str) -> Vec<u8> {
    [documents(kind), tenant_scoped(tenant_name, name)].concat()
}

/// Tenant and name in a document's key.
pub fn document_name(key: &[u8]) -> Option<(&str, &str)> {
    tenant_and_name(key.get(2..)?)
}

/// What [`tenant_scoped`] was made of.
pub fn tenant_and_name(key: &[u8]) -> Option<(&str, &str)> {
    scoped_name(key)
}

pub fn event(revision: u64) -> Vec<u8> {
    revision.to_be_bytes().to_vec()
}
