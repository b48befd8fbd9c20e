//! The life of a task: submitted alone or in a graph, ready, attempted until it ends, and forgotten.

mod attempt_end;
pub(crate) mod attempt_log;
pub(crate) mod attempts;
mod clone;
pub(crate) mod dag;
mod deadline;
mod dependents;
pub(crate) mod direct;
pub(crate) mod expand;
mod gang;
mod isolation;
mod loss;
mod prefetch;
mod reopen;
pub(crate) mod retention;
mod retry;
mod revocation;
pub(crate) mod submit;
pub(crate) mod task;
