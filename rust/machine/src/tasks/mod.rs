//! The lifecycle of a task, from submission (alone or in a graph) through its attempts to its deletion by retention.

mod attempt_end;
pub(crate) mod attempt_log;
pub(crate) mod attempts;
mod changed_inputs;
mod checkpoint;
mod clone;
pub(crate) mod dag;
mod deadline;
mod dependents;
pub(crate) mod direct;
pub(crate) mod expand;
pub(crate) mod gang;
pub(crate) mod inheritance;
mod isolation;
mod last_attempt;
mod loss;
mod pending_cancel;
mod prefetch;
pub(crate) mod reopen;
mod requeue;
pub(crate) mod retention;
pub(crate) mod retention_cursor;
mod retry;
mod revocation;
pub(crate) mod submit;
pub(crate) mod task;
mod warnings;
