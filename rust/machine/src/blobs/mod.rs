//! Blobs, which are large values stored in files outside the log. The state tracks their existence, copies and references.

mod copies;
pub(crate) mod ended_tasks;
pub(crate) mod references;
