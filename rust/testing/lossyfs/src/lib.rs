//! A file system that simulates power loss for tests by discarding unsynced data, with the semantics of LazyFS.
//!
//! A file's contents are durable once `fsync` on that file has returned. A create, rename or unlink is durable once `fsync` on
//! its directory has returned. Anything else may be lost or torn, but only by [`model::Model::lose`].
//!
//! All contents are kept in memory, so that no test waits for a real disk. The backing directory is read at startup and written
//! at a clean shutdown.
//!
//! ```text
//! model    inodes with their current and durable contents, and power loss (no I/O)
//! rules    makes operations fail, write partially, run slowly or freeze the disk (no I/O)
//! disk     the gate that runs, delays or blocks every operation
//! fs       the FUSE interface
//! control  a line-based protocol on a Unix socket
//! image    loads and saves the backing directory
//! ```

pub mod control;
pub mod disk;
pub mod fs;
pub mod image;
pub mod model;
pub mod rules;
