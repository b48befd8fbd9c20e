//! Lets equal tasks share one result (invariants.md: hit-equals-source).
//!
//! An index on disk maps the digest of a task's inputs to one task. While that task is unfinished, it *leads*, and equal tasks
//! wait for it. Once it has completed, it is the *source*, and equal tasks are *hits*, which complete with a copy of its result.

mod canonical_json;
pub(crate) mod identity;
pub(crate) mod index;
mod leading;
pub(crate) mod sources;
pub(crate) mod waiting;
