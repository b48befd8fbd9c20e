//! The row that divides a budget's spending by task type and model. Unlike the budget's own row, it is not kept in memory.

use prost::Message;

use super::BudgetRow;
use crate::command::Amount;

/// Added in machine version 13.
#[derive(Clone, PartialEq, Message)]
pub struct BudgetSplitRow {
    #[prost(message, repeated, tag = "1")]
    pub current: Vec<SplitLine>,
    /// The lines at the time of the budget's last reset.
    #[prost(message, repeated, tag = "2")]
    pub previous: Vec<SplitLine>,
    /// The revision at which the row was written.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct SplitLine {
    #[prost(string, tag = "1")]
    pub task_type: String,
    /// Empty for costs outside model calls.
    #[prost(string, tag = "2")]
    pub model: String,
    #[prost(message, repeated, tag = "3")]
    pub spent: Vec<Amount>,
}

impl BudgetSplitRow {
    /// Removes the amounts of units that the budget has lost since this row was written. A unit that is added again starts at 0.
    pub fn keep_units_of(&mut self, budget: &BudgetRow) {
        let revision = self.revision;
        let is_counted =
            |spent: &Amount| budget.units.iter().any(|unit| unit.name == spent.name && unit.since_revision <= revision);
        self.current.iter_mut().for_each(|line| line.spent.retain(is_counted));
        self.current.retain(|line| !line.spent.is_empty());
    }
}

impl SplitLine {
    pub const LINES_MAX: usize = 32;
    pub const NAME_BYTES_MAX: usize = 64;

    /// Adds the amounts to the line with the same names. If a full list has no such line, they count only toward the total.
    pub fn add_to(self, lines: &mut Vec<Self>) {
        if let Some(line) = lines.iter_mut().find(|line| line.task_type == self.task_type && line.model == self.model) {
            add_spending(&mut line.spent, &self.spent);
        } else if lines.len() < Self::LINES_MAX {
            lines.push(self);
        }
    }
}

pub fn add_spending(sums: &mut Vec<Amount>, amounts: &[Amount]) {
    for added in amounts {
        match sums.iter_mut().find(|sum| sum.name == added.name) {
            Some(sum) => sum.amount = sum.amount.saturating_add(added.amount),
            None => sums.push(added.clone()),
        }
    }
}
