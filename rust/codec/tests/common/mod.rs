//! One sample of every type that is written to disk or sent over the network, with every field set. When you add a field, give it
//! a value here so that a golden file covers its encoding.
#![allow(dead_code)]

pub mod blobs;
pub mod commands;
pub mod constraints;
pub mod conversations;
pub mod cost_limits;
pub mod customers;
mod doubts;
pub mod fleet;
pub mod holds;
pub mod journal;
mod logs;
mod peers;
mod rows;
pub mod safe_defaults;
mod sample;
pub mod steps;

pub use commands::command_samples;
pub use logs::log_samples;
pub use peers::peer_samples;
pub use sample::Sample;

pub fn samples() -> Vec<Sample> {
    [
        command_samples(),
        commands::grown_commands(),
        rows::row_samples(),
        steps::samples(),
        blobs::samples(),
        journal::samples(),
        holds::samples(),
        cost_limits::samples(),
        constraints::samples(),
        doubts::samples(),
        fleet::samples(),
        safe_defaults::samples(),
        customers::samples(),
        conversations::samples(),
        log_samples(),
        peer_samples(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
