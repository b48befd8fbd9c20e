//! State that operators manage: cluster members, settings, pauses, tenants, schedules and the audit log.

mod audit;
pub(crate) mod document;
mod drain;
pub(crate) mod membership;
mod restore;
mod schedule;
pub(crate) mod shares;
