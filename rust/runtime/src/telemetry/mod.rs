//! A node's metrics and logging.

mod attempts;
mod budget_questions;
mod failures;
mod load;
mod log_lines;
mod log_repeats;
mod metrics;
mod trace;
mod usage;

pub(crate) use attempts::Attempts;
pub(crate) use budget_questions::BudgetQuestions;
pub use failures::FailingType;
pub(crate) use failures::Failures;
pub(crate) use load::LoadSampler;
pub use log_lines::{log_as_node, log_as_text};
pub(crate) use metrics::Metrics;
pub use metrics::{Counters, Histogram, HistogramView, NetTraffic, QueueDepths};
pub(crate) use trace::Trace;
pub(crate) use usage::UsageTotals;
