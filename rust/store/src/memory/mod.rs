//! In-memory stores for tests and the simulator. They model durability: `crash` undoes everything that was not synced.

mod log;
mod state;

pub use log::MemoryLog;
pub use state::{MemoryDisk, MemoryState};
