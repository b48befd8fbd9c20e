//! The deterministic simulator. It runs whole clusters in one thread, using the real `loops`, `node`, `consensus` and `machine`
//! crates and the in-memory stores of `store`. Only disks, the network, clocks, threads, clients and agents are simulated.
//!
//! Invariants:
//! * The seed, the profile and the cluster size determine everything, so repeating a run gives the same trace hash.
//! * Everything that happens is an event in a single queue, ordered by time. All randomness comes from [`rng::Rng`].
//! * A run ends when the cluster has converged, or at the first [`Violation`].

mod agent;
mod apply_side;
mod blobs;
mod client;
mod clock;
mod conversations;
mod crash;
mod disk;
mod ending;
mod fault;
mod host;
mod intervention;
pub mod invariant;
mod members;
mod network;
mod outcome;
mod policy;
pub mod profile;
mod queue;
mod raft_side;
mod raft_turn;
mod reuse;
pub mod rng;
mod run;
mod scale;
pub mod shrink;
mod sickness;
mod start;
mod storage;
mod trace;
mod transfer;
mod world;

pub use invariant::Violation;
pub use profile::Profile;
pub use run::run;
pub use world::{Options, Report};
