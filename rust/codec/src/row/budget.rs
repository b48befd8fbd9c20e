//! Budgets with what is reserved and spent of them, and quotas with what is taken of them.

use prost::Message;

use crate::command::Amount;

#[derive(Clone, PartialEq, Message)]
pub struct BudgetRow {
    /// Sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub units: Vec<BudgetUnit>,
    /// The budget that it is a part of; "" for none.
    #[prost(string, tag = "2")]
    pub parent: String,
    /// Of the last change of its limits.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(uint64, tag = "4")]
    pub create_revision: u64,
    #[prost(uint64, tag = "5")]
    pub version: u64,
    /// See `PutBudget`.
    #[prost(bool, tag = "6")]
    pub asks: bool,
    #[prost(message, optional, tag = "7")]
    pub question: Option<BudgetQuestion>,
    /// The owner gave no more: it asks again only after its limits were written.
    #[prost(bool, tag = "8")]
    pub declined: bool,
}

/// What the first task that found a budget exhausted lacks.
#[derive(Clone, PartialEq, Message)]
pub struct BudgetQuestion {
    #[prost(string, tag = "1")]
    pub unit: String,
    #[prost(uint64, tag = "2")]
    pub missing: u64,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(uint64, tag = "4")]
    pub asked_wall_us: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct BudgetUnit {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub limit: u64,
    /// Of all reservations that are not older than the unit.
    #[prost(uint64, tag = "3")]
    pub reserved: u64,
    #[prost(uint64, tag = "4")]
    pub spent: u64,
    /// Revision at which the unit was added.
    #[prost(uint64, tag = "5")]
    pub since_revision: u64,
}

impl BudgetUnit {
    /// What may still be reserved; below zero when more was spent than there was.
    pub fn left(&self) -> i128 {
        i128::from(self.limit) - i128::from(self.reserved) - i128::from(self.spent)
    }
}

/// What a task has reserved.
#[derive(Clone, PartialEq, Message)]
pub struct Reservation {
    /// The task's budget, and those that it is a part of.
    #[prost(string, repeated, tag = "1")]
    pub budgets: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    pub amounts: Vec<Amount>,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// What is used of a rate flows back evenly, a minute's worth in a minute; it is counted in 1/60,000,000, so that each µs
/// gives back a whole number.
#[derive(Clone, PartialEq, Message)]
pub struct QuotaRow {
    /// 0 is no bound.
    #[prost(uint64, tag = "1")]
    pub requests_per_minute: u64,
    #[prost(uint64, tag = "2")]
    pub tokens_per_minute: u64,
    #[prost(uint64, tag = "3")]
    pub concurrency: u64,
    /// Tasks and steps that have it.
    #[prost(uint64, tag = "4")]
    pub running: u64,
    #[prost(uint64, tag = "5")]
    pub requests_used: u64,
    #[prost(uint64, tag = "6")]
    pub tokens_used: u64,
    /// Cluster time at which the two were so.
    #[prost(uint64, tag = "7")]
    pub used_cluster_us: u64,
    /// The provider takes nothing before this cluster time.
    #[prost(uint64, tag = "8")]
    pub closed_until_cluster_us: u64,
    /// Cluster time at which a task that waits may have room; 0 when none waits for time to pass.
    #[prost(uint64, tag = "9")]
    pub wake_cluster_us: u64,
    /// Of the last change of its bounds.
    #[prost(uint64, tag = "10")]
    pub revision: u64,
    #[prost(uint64, tag = "11")]
    pub create_revision: u64,
    #[prost(uint64, tag = "12")]
    pub version: u64,
    /// The minute of cluster time in which a call was settled last, and what was settled in it.
    #[prost(uint64, tag = "13")]
    pub minute: u64,
    #[prost(uint64, tag = "14")]
    pub minute_requests: u64,
    #[prost(uint64, tag = "15")]
    pub minute_tokens: u64,
}
