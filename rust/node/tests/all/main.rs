//! The integration tests of this crate. They form one program, because each further program would compile the helpers again.

#[path = "../support/mod.rs"]
mod support;

mod cluster;
mod integrity;
mod membership;
mod observers;
mod pacing;
mod slow_disks;
