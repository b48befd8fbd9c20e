//! Rows for budgets and quotas, which hold their limits and their current usage.

use std::borrow::Cow;

use prost::Message;

use super::{Cf, ReadError, SharedKind, StateRead, ValueKind, decode, key};
use crate::TaskId;
use crate::command::{Amount, Renewal};

/// The unit that counts money, in millionths of the cluster's currency.
pub const MONEY: &str = "money";
/// Maximum value of a budget limit, estimate or cost, chosen so that sums cannot overflow.
pub const AMOUNT_MAX: u64 = i64::MAX as u64;
/// The prefix of the ids of the internal budgets that enforce a task's `max_cost`. Users cannot put a control character in a
/// budget's name, so these ids never collide with their budgets.
const COST_LIMIT_MARK: char = '\u{1}';

#[derive(Clone, PartialEq, Message)]
pub struct BudgetRow {
    /// The budget's units, sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub units: Vec<BudgetUnit>,
    /// The id of the parent budget, or an empty string for none.
    #[prost(string, tag = "2")]
    pub parent: String,
    /// The revision at which the budget's limits were last changed.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(uint64, tag = "4")]
    pub create_revision: u64,
    #[prost(uint64, tag = "5")]
    pub version: u64,
    /// If true, the budget asks its owner for more when it is exhausted. See `PutBudget`.
    #[prost(bool, tag = "6")]
    pub asks: bool,
    #[prost(message, optional, tag = "7")]
    pub question: Option<BudgetQuestion>,
    /// True if the owner declined to raise the limits. The budget asks again only after its limits have been rewritten.
    #[prost(bool, tag = "8")]
    pub declined: bool,
    /// If this budget enforces a task's `max_cost`, the tenant of that task. It is stored because another tenant may reuse the
    /// task's id after the task has been deleted.
    #[prost(string, tag = "9")]
    pub tenant: String,
    #[prost(message, optional, tag = "10")]
    pub renewal: Option<Renewal>,
    /// The amounts that had been spent when the budget was last reset.
    #[prost(message, repeated, tag = "11")]
    pub previous_spent: Vec<Amount>,
    /// The limits of the budgets that are created below this one on first use, sorted by name.
    #[prost(message, repeated, tag = "12")]
    pub each: Vec<Amount>,
    /// True if the budget was created on first use. Its limits then come from its parent's `each` field, and change with it.
    #[prost(bool, tag = "13")]
    pub is_automatic: bool,
    /// The last change to what this budget passes on to its automatic budgets. Added in machine version 13.
    #[prost(message, optional, boxed, tag = "14")]
    pub terms: Option<Box<ChildTerms>>,
    /// For an automatic budget, the parent's `each` that its limits are based on. If it is empty, that is
    /// [`ChildTerms::first_each`]. Added in machine version 13.
    #[prost(message, repeated, tag = "15")]
    pub based_on: Vec<Amount>,
    /// True if this budget and those below it record their spending by task type and model. Added in machine version 13.
    #[prost(bool, tag = "16")]
    pub is_split: bool,
    /// True if the budget has a [`super::BudgetSplitRow`]. Added in machine version 13.
    #[prost(bool, tag = "17")]
    pub has_split_row: bool,
}

/// What a budget passes on to its automatic budgets. Their rows are rewritten in portions after a change, so a reader must apply
/// these terms to an older row (see [`BudgetRow::under`]).
#[derive(Clone, PartialEq, Message)]
pub struct ChildTerms {
    /// The revision of the change.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The limit of each unit, and the revision at which a change added the unit.
    #[prost(message, repeated, tag = "2")]
    pub units: Vec<BudgetUnit>,
    #[prost(bool, tag = "3")]
    pub asks: bool,
    #[prost(message, optional, tag = "4")]
    pub renewal: Option<Renewal>,
    /// The value of `each` before the first change.
    #[prost(message, repeated, tag = "5")]
    pub first_each: Vec<Amount>,
}

/// Returns `old` if it has the same period and time zone as `new`, and otherwise `new`. Keeping the old end time ensures that
/// editing a budget does not skip a renewal that is due.
pub fn with_period_of(old: Option<&Renewal>, new: Option<&Renewal>) -> Option<Renewal> {
    let is_same = |old: &&Renewal| new.is_some_and(|new| new.period == old.period && new.timezone == old.timezone);
    old.filter(is_same).or(new).cloned()
}

/// Reads a budget as it applies now, or returns `None` if it has no row or has been deleted with its parent.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn current_budget(rows: &dyn StateRead, tenant: &str, id: &str) -> Result<Option<BudgetRow>, ReadError> {
    let stored = |id: &str| {
        let (cf, row_key) = BudgetId(id).place(tenant);
        let row = rows.get(cf, &row_key)?.map(|value| decode::<BudgetRow>(&value)).transpose();
        row.map_err(|error| ReadError::Damaged(format!("the stored row of a budget cannot be decoded: {error}")))
    };
    match stored(id)? {
        Some(row) if row.is_automatic => Ok(row.under(stored(&row.parent)?.as_ref()).map(Cow::into_owned)),
        row => Ok(row),
    }
}

/// The `max_cost` limits that apply to a task, and the cost of its earlier attempts.
#[derive(Clone, PartialEq, Message)]
pub struct Spending {
    /// The ids of the internal budgets that enforce the `max_cost` of this task and of its ancestors, nearest first.
    #[prost(string, repeated, tag = "1")]
    pub cost_limits: Vec<String>,
    /// The cost reported by the task's earlier attempts. If an attempt reported nothing for a unit, such as tokens, the estimate
    /// that was charged instead is included.
    #[prost(message, repeated, tag = "2")]
    pub past_cost: Vec<Amount>,
    /// The cost of the descendants that have been deleted. Added in machine version 15.
    #[prost(message, repeated, tag = "3")]
    pub deleted_cost: Vec<Amount>,
    /// Added in machine version 15.
    #[prost(message, optional, tag = "4")]
    pub saved_by_maps: Option<super::Savings>,
}

impl super::TaskRow {
    /// Returns the amounts that all attempts and steps of the task have cost. A unit can occur more than once.
    pub fn own_cost(&self) -> impl Iterator<Item = &Amount> {
        let past = self.spending.iter().flat_map(|spending| &spending.past_cost);
        self.cost.iter().chain(past).chain(self.steps.iter().flat_map(|steps| &steps.spent))
    }

    /// Returns the part of the task's own cost that its parent's [`TaskRow::deleted_cost`] does not include yet.
    pub fn unpassed_cost(&self) -> Vec<Amount> {
        let mut passed = self.map.as_ref().map(|membership| membership.passed_cost.clone()).unwrap_or_default();
        let rest = self.own_cost().map(|Amount { name, amount }| {
            let Some(known) = passed.iter_mut().find(|known| known.name == *name) else {
                return Amount { name: name.clone(), amount: *amount };
            };
            let covered = known.amount.min(*amount);
            known.amount -= covered;
            Amount { name: name.clone(), amount: amount - covered }
        });
        rest.collect()
    }

    /// Returns the cost of the task's deleted descendants, and that of the ended children of its maps.
    pub fn deleted_cost(&self) -> impl Iterator<Item = &Amount> {
        self.spending.iter().flat_map(|spending| &spending.deleted_cost)
    }
}

/// The id of a budget. It is either the name of a budget that a user created, or the generated id of the internal budget that
/// enforces a task's `max_cost`.
#[derive(Clone, Copy)]
pub struct BudgetId<'a>(pub &'a str);

impl<'a> BudgetId<'a> {
    /// Returns the ids of the budgets from whose `each` field this budget could be created on first use. The nearest comes first,
    /// so `a/b/c` gives `a/b` and then `a`.
    pub fn templates(self) -> impl Iterator<Item = &'a str> {
        self.0.rmatch_indices('/').filter(move |(at, _)| at + 1 < self.0.len()).map(move |(at, _)| &self.0[..at])
    }

    /// Returns the id of the internal budget that enforces a task's `max_cost`.
    pub fn of_task(task: TaskId) -> String {
        format!("{COST_LIMIT_MARK}{task}")
    }

    /// Returns the task whose `max_cost` this budget enforces, or `None` for a budget that a user created.
    pub fn task(self) -> Option<TaskId> {
        self.0.strip_prefix(COST_LIMIT_MARK).and_then(TaskId::parse)
    }

    /// Returns the column family and the key of the budget's row.
    pub fn place(self, tenant: &str) -> (Cf, Vec<u8>) {
        match self.task() {
            Some(task) => (Cf::Value, key::value(task, ValueKind::CostLimit, 0)),
            None => (Cf::Key, key::shared(SharedKind::Budget, &key::tenant_scoped(tenant, self.0))),
        }
    }

    /// Returns the name under which the API shows the budget.
    pub fn name(self) -> String {
        self.task().map_or_else(|| self.0.to_owned(), |task| format!("max_cost/{task}"))
    }

    /// Returns a phrase that names the budget in an error message, such as "the budget research".
    pub fn subject(self) -> String {
        self.task().map_or_else(|| format!("the budget {}", self.0), |task| format!("the max_cost of task {task}"))
    }
}

impl BudgetRow {
    /// Returns whether this budget applies to the tenant's tasks. It does not if it enforces the `max_cost` of another tenant's
    /// task.
    pub fn applies_to(&self, tenant: &str) -> bool {
        self.tenant.is_empty() || self.tenant == tenant
    }

    /// Returns the automatic budget that is created below this one when a task first uses it. The child has the limits in
    /// `self.each`, and counts reservations from `since_revision` on. `id` is the id of the parent, `self`.
    pub fn automatic_child(&self, id: &str, since_revision: u64) -> Self {
        let mut child = Self { parent: id.to_owned(), is_automatic: true, ..Self::default() };
        child.set_limits(&self.each, since_revision);
        if self.terms.is_some() {
            child.based_on.clone_from(&self.each);
        }
        Self { asks: self.asks, renewal: self.renewal.clone(), ..child }
    }

    /// Returns this automatic budget as it applies under the current row of its parent, or `None` if the parent that it was
    /// created from has been deleted.
    pub fn under(&self, parent: Option<&Self>) -> Option<Cow<'_, Self>> {
        let parent = parent.filter(|parent| parent.create_revision <= self.create_revision)?;
        Some(match parent.terms.as_deref().filter(|terms| terms.revision > self.revision) {
            Some(terms) => Cow::Owned(self.with_terms(terms)),
            None => Cow::Borrowed(self),
        })
    }

    /// Applies new terms to an automatic budget. It keeps any raise: if `each` goes from 10 to 20, a limit of 15 becomes 25.
    pub fn with_terms(&self, terms: &ChildTerms) -> Self {
        let based_on = if self.based_on.is_empty() { &terms.first_each } else { &self.based_on };
        let unit = |new: &BudgetUnit| {
            let is_same = |own: &&BudgetUnit| own.name == new.name && own.since_revision >= new.since_revision;
            let Some(own) = self.units.iter().find(is_same) else {
                return BudgetUnit { since_revision: terms.revision, ..new.clone() };
            };
            let usual = based_on.iter().find(|usual| usual.name == new.name);
            let raise = usual.map_or(0, |usual| own.limit.saturating_sub(usual.amount));
            BudgetUnit { limit: new.limit.saturating_add(raise).min(AMOUNT_MAX), ..own.clone() }
        };
        Self {
            units: terms.units.iter().map(unit).collect(),
            based_on: terms.units.iter().map(|unit| Amount { name: unit.name.clone(), amount: unit.limit }).collect(),
            asks: terms.asks,
            renewal: with_period_of(self.renewal.as_ref(), terms.renewal.as_ref()),
            question: None,
            declined: false,
            revision: terms.revision,
            version: self.version + 1,
            ..self.clone()
        }
    }

    /// Replaces all limits. A unit that remains keeps its reserved and spent amounts.
    pub fn set_limits(&mut self, limits: &[Amount], revision: u64) {
        let unit = |Amount { name, amount }: &Amount| match self.units.iter().find(|unit| unit.name == *name) {
            Some(known) => BudgetUnit { limit: *amount, ..known.clone() },
            None => BudgetUnit { name: name.clone(), limit: *amount, since_revision: revision, ..BudgetUnit::default() },
        };
        self.units = limits.iter().map(unit).collect();
        self.units.sort_by(|a, b| a.name.cmp(&b.name));
    }

    pub fn limits(&self) -> Vec<Amount> {
        self.units.iter().map(|unit| Amount { name: unit.name.clone(), amount: unit.limit }).collect()
    }
}

/// Formats an amount for a message, such as `0.50 USD` or `2000 tokens`.
pub fn amount_text(unit: &str, amount: i128, currency: &str) -> String {
    if unit != MONEY {
        return format!("{amount} {unit}");
    }
    let (sign, millionths) = (if amount < 0 { "-" } else { "" }, amount.unsigned_abs());
    let decimals = format!("{:06}", millionths % 1_000_000);
    format!("{sign}{}.{:0<2} {currency}", millionths / 1_000_000, decimals.trim_end_matches('0'))
}

/// A request to raise the limit of an exhausted budget. It states how much was missing for the first task that the budget could
/// not pay for.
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
    /// The total amount that tasks have currently reserved in this unit. Reservations made before the unit was added to the
    /// budget are not included.
    #[prost(uint64, tag = "3")]
    pub reserved: u64,
    #[prost(uint64, tag = "4")]
    pub spent: u64,
    /// Revision at which the unit was added.
    #[prost(uint64, tag = "5")]
    pub since_revision: u64,
}

impl BudgetUnit {
    /// Returns the amount that can still be reserved. It is negative if the budget is overdrawn.
    pub fn left(&self) -> i128 {
        i128::from(self.limit) - i128::from(self.reserved) - i128::from(self.spent)
    }
}

/// The amounts that a task or step has reserved in its budgets.
#[derive(Clone, PartialEq, Message)]
pub struct Reservation {
    /// The ids of the task's budget and of that budget's ancestors.
    #[prost(string, repeated, tag = "1")]
    pub budgets: Vec<String>,
    #[prost(message, repeated, tag = "2")]
    pub amounts: Vec<Amount>,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A quota's limits and current usage. The usage of each per-minute limit drains steadily, so that a full minute's allowance is
/// restored in one minute. Usage is stored multiplied by 60,000,000 (the microseconds in a minute), which keeps the arithmetic in
/// integers.
#[derive(Clone, PartialEq, Message)]
pub struct QuotaRow {
    /// Maximum number of requests per minute. For this and the next two limits, 0 means unlimited.
    #[prost(uint64, tag = "1")]
    pub requests_per_minute: u64,
    #[prost(uint64, tag = "2")]
    pub tokens_per_minute: u64,
    #[prost(uint64, tag = "3")]
    pub concurrency: u64,
    /// Number of tasks and steps that currently count toward the quota's concurrency limit.
    #[prost(uint64, tag = "4")]
    pub running: u64,
    #[prost(uint64, tag = "5")]
    pub requests_used: u64,
    #[prost(uint64, tag = "6")]
    pub tokens_used: u64,
    /// The cluster time at which `requests_used` and `tokens_used` were last updated.
    #[prost(uint64, tag = "7")]
    pub used_cluster_us: u64,
    /// The cluster time until which the quota is closed because the provider is rate limiting.
    #[prost(uint64, tag = "8")]
    pub closed_until_cluster_us: u64,
    /// The cluster time at which the quota's rate limits will next have room for a waiting task, or 0 if no task is waiting for
    /// them.
    #[prost(uint64, tag = "9")]
    pub wake_cluster_us: u64,
    /// The revision at which the quota's limits were last changed.
    #[prost(uint64, tag = "10")]
    pub revision: u64,
    #[prost(uint64, tag = "11")]
    pub create_revision: u64,
    #[prost(uint64, tag = "12")]
    pub version: u64,
    /// The minute (cluster time divided by one minute) in which the quota's most recent call finished. `minute_requests` and
    /// `minute_tokens` hold the usage in that minute.
    #[prost(uint64, tag = "13")]
    pub minute: u64,
    #[prost(uint64, tag = "14")]
    pub minute_requests: u64,
    #[prost(uint64, tag = "15")]
    pub minute_tokens: u64,
}
