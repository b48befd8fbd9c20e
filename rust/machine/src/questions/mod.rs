//! The questions and signals that tasks wait for.

pub(crate) mod human_input;
mod mailbox;
pub(crate) mod outdated;
pub(crate) mod signals;
