//! Loads the machine and applies log entries. Each command goes to its handler, and its changes are committed only if every
//! invariant holds. No other folder uses this one.

mod commit;
mod entries;
mod execute;
mod expire;
mod indexes;
pub(crate) mod load;
mod preview;
pub(crate) mod seed;
