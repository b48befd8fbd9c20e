//! What a node measures and logs.

mod attempts;
mod load;
mod log_lines;
mod log_repeats;
mod metrics;
mod trace;

pub(crate) use attempts::Attempts;
pub(crate) use load::LoadSampler;
pub use log_lines::{log_as_node, log_as_text};
pub(crate) use metrics::Metrics;
pub use metrics::{Counters, Histogram, HistogramView, NetTraffic, QueueDepths};
pub(crate) use trace::Trace;
