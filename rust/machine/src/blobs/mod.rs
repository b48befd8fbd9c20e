//! Blobs: large values whose bytes are files beside the log. The state says which exist, who has them, and what refers to them.

mod copies;
pub(crate) mod references;
