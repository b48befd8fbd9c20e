//! What operators have a say in: members of the cluster, documents with settings, pauses and tenants, schedules, and the audit of
//! all that.

mod audit;
pub(crate) mod document;
mod drain;
pub(crate) mod membership;
mod schedule;
