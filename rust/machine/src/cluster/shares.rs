//! Enforces each tenant's share of the resources that are limited for the whole cluster.
//!
//! Only commands that add something are checked, so a tenant above its share can still read, change and delete its data
//! (invariants.md: tenant-shares).
//! When the cluster's limit is reached, a tenant with low usage may still exceed it by a small reserve. Small tenants are
//! therefore not blocked by the large tenants that filled the cluster.

use std::collections::BTreeMap;

use codec::Refusal;
use codec::document::{DocumentKind, Shares};
use codec::row::{AgentRow, SharedKind, key};

use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::{self, RESERVE_DIVISOR, SMALL_TENANT_DIVISOR};
use crate::core::state_context::StateContext;

/// A kind of resource that is limited per tenant, such as locks or schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stock {
    Schedules,
    Templates,
    Quotas,
    Budgets,
    AutomaticBudgets,
    Leases,
    Locks,
    Signals,
    Negotiations,
    Blobs,
    Agents,
    LiveTasks,
    LabelBytes,
}

impl Stock {
    /// Returns the name of the field in the `shares` setting, and a description of the resource for error messages.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Schedules => ("schedules", "schedules"),
            Self::Templates => ("templates", "templates"),
            Self::Quotas => ("quotas", "quotas"),
            Self::Budgets => ("budgets", "budgets"),
            Self::AutomaticBudgets => ("automatic_budgets", "automatic budgets"),
            Self::Leases => ("leases", "leases"),
            Self::Locks => ("locks", "held locks"),
            Self::Signals => ("signals", "signal names within a day"),
            Self::Negotiations => ("negotiations", "open negotiations"),
            Self::Blobs => ("blobs", "blobs"),
            Self::Agents => ("agents", "registered agents"),
            Self::LiveTasks => ("live_tasks", "live tasks"),
            Self::LabelBytes => ("label_bytes", "bytes of labels on live tasks"),
        }
    }

    fn within<T: Copy>(self, shares: &Shares<T>) -> T {
        match self {
            Self::Schedules => shares.schedules,
            Self::Templates => shares.templates,
            Self::Quotas => shares.quotas,
            Self::Budgets => shares.budgets,
            Self::AutomaticBudgets => shares.automatic_budgets,
            Self::Leases => shares.leases,
            Self::Locks => shares.locks,
            Self::Signals => shares.signals,
            Self::Negotiations => shares.negotiations,
            Self::Blobs => shares.blobs,
            Self::Agents => shares.agents,
            Self::LiveTasks => shares.live_tasks,
            Self::LabelBytes => shares.label_bytes,
        }
    }

    /// Returns the byte that identifies this kind of resource in a [`Tally`]. Returns `None` for live tasks and their labels,
    /// which are counted separately.
    fn tally_kind(self) -> Option<u8> {
        Some(match self {
            Self::Schedules => DocumentKind::Schedule as u8,
            Self::Templates => DocumentKind::Template as u8,
            Self::Quotas => SharedKind::Quota as u8,
            Self::Budgets => SharedKind::Budget as u8,
            Self::AutomaticBudgets => AUTOMATIC_BUDGET_KIND,
            Self::Leases => SharedKind::Lease as u8,
            Self::Locks => SharedKind::Lock as u8,
            Self::Signals => SharedKind::Signal as u8,
            Self::Negotiations => SharedKind::Negotiation as u8,
            Self::Blobs => SharedKind::Blob as u8,
            Self::Agents => AGENT_KIND,
            Self::LiveTasks | Self::LabelBytes => return None,
        })
    }
}

/// The kind byte under which agents are counted in a [`Tally`]. It does not collide with any `DocumentKind` or `SharedKind`.
const AGENT_KIND: u8 = u8::MAX;
/// The kind byte under which automatic budgets are counted. They are also counted among all budgets.
const AUTOMATIC_BUDGET_KIND: u8 = u8::MAX - 1;
/// The kinds of rows that count toward a tenant's share of the cluster's limits. The name of each such row starts with its
/// tenant.
const COUNTED: [SharedKind; 7] = {
    use SharedKind::*;
    [Quota, Budget, Lease, Lock, Signal, Negotiation, Blob]
};

/// The number of objects of each kind (schedules, locks, agents and so on), both in total and per tenant. The counts are derived
/// from the rows and are not stored. Each command collects its own changes in a separate `Tally`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Tally(BTreeMap<Vec<u8>, i64>);

impl Tally {
    /// Counts a row in the `Key` column family that was created (`by` is 1) or deleted (`by` is -1).
    pub(crate) fn count_row(&mut self, row_key: &[u8], by: i64) {
        if let [0, kind, name @ ..] = row_key {
            self.count_name(*kind, name, by);
        }
    }

    /// Like [`Tally::count_row`], but takes the row's kind and the rest of its key separately.
    pub(crate) fn count_name(&mut self, kind: u8, name: &[u8], by: i64) {
        let is_counted = kind < SharedKind::Lease as u8 || COUNTED.iter().any(|counted| *counted as u8 == kind);
        if is_counted {
            self.count(kind, name, by);
        }
    }

    pub(crate) fn count_automatic_budget(&mut self, name: &[u8], by: i64) {
        self.count(AUTOMATIC_BUDGET_KIND, name, by);
    }

    fn count(&mut self, kind: u8, name: &[u8], by: i64) {
        if let Some(tenant) = name.first().and_then(|length| name.get(..=usize::from(*length))) {
            self.add(vec![kind], by);
            self.add([&[kind], tenant].concat(), by);
        }
    }

    /// Counts an agent. An agent that serves all tenants is counted under the empty tenant, which represents the operator.
    pub(crate) fn count_agent(&mut self, row: &AgentRow, by: i64) {
        self.add(vec![AGENT_KIND], by);
        self.add(tenant_key(AGENT_KIND, row.only_tenant().unwrap_or_default()), by);
    }

    pub(crate) fn merge(&mut self, changes: Self) {
        changes.0.into_iter().for_each(|(name, by)| self.add(name, by));
    }

    fn add(&mut self, name: Vec<u8>, by: i64) {
        match self.0.remove(&name).unwrap_or(0) + by {
            0 => {}
            count => drop(self.0.insert(name, count)),
        }
    }
}

fn tenant_key(kind: u8, tenant: &str) -> Vec<u8> {
    // The tenant comes from an agent's label, which can be longer than a valid tenant name.
    let tenant = if tenant.len() > limits::NAME_BYTES_MAX { "" } else { tenant };
    [vec![kind], key::tenant_scoped(tenant, "")].concat()
}

impl StateContext<'_> {
    /// Returns the number of objects counted under `name`, which identifies a kind of object and optionally a tenant. Changes
    /// made by the current command are included.
    fn tallied(&self, name: &[u8]) -> u64 {
        let count: i64 = [&self.machine.tally, &self.tally].into_iter().filter_map(|tally| tally.0.get(name)).sum();
        u64::try_from(count).unwrap_or(0)
    }

    /// Rejects a new document if the limit for its kind has been reached.
    pub(crate) fn check_room_for_document(&self, kind: DocumentKind, tenant: &str) -> ApplyResult {
        let most = limits::DOCUMENTS_MAX;
        if !self.knows_shares() {
            let is_full = self.machine.meta().documents >= most;
            return if is_full { refuse(Refusal::LimitExceeded, "", format!("there are {most} documents")) } else { Ok(()) };
        }
        match kind {
            DocumentKind::Schedule => self.check_one_more(Stock::Schedules, tenant),
            DocumentKind::Template => self.check_one_more(Stock::Templates, tenant),
            _ if self.tallied(&[kind as u8]) >= most => {
                let detail = format!("the cluster has reached its limit of {most} {}s: delete one first", kind.name());
                refuse(Refusal::TooMany, "", detail)
            }
            _ => Ok(()),
        }
    }

    /// Rejects the creation of one more object of this kind, such as a lock or a schedule, if that would exceed the tenant's or
    /// the cluster's limit.
    pub(crate) fn check_one_more(&self, stock: Stock, tenant: &str) -> ApplyResult {
        let Some(kind) = stock.tally_kind() else { return Ok(()) };
        self.check_share(stock, tenant, self.tallied(&tenant_key(kind, tenant)) + 1, self.tallied(&[kind]) + 1)
    }

    /// Works like `check_one_more` for a budget. Automatic budgets have limits of their own. In machine versions 13 and 14,
    /// they also count towards `shares.budgets` if an operator has set it.
    pub(crate) fn check_one_more_budget(&self, stock: Stock, tenant: &str) -> ApplyResult {
        if !self.counts_automatic_budgets_apart() {
            return self.check_one_more(Stock::Budgets, tenant);
        }
        if !self.exempts_automatic_budgets() && self.machine.documents.sets_share_of_budgets(tenant) {
            self.check_share(Stock::Budgets, tenant, self.tallied(&tenant_key(SharedKind::Budget as u8, tenant)) + 1, 0)?;
        }
        match stock {
            Stock::AutomaticBudgets => self.check_one_more(stock, tenant),
            _ => self.check_one_more_own_budget(tenant),
        }
    }

    /// Rejects one more budget that is not automatic, if there are too many of those.
    pub(crate) fn check_one_more_own_budget(&self, tenant: &str) -> ApplyResult {
        if !self.counts_automatic_budgets_apart() {
            return Ok(());
        }
        let all = SharedKind::Budget as u8;
        let own = self.tallied(&tenant_key(all, tenant)) - self.tallied(&tenant_key(AUTOMATIC_BUDGET_KIND, tenant));
        let total = self.tallied(&[all]) - self.tallied(&[AUTOMATIC_BUDGET_KIND]);
        self.check_share(Stock::Budgets, tenant, own + 1, total + 1)
    }

    /// Rejects a command that would exceed a limit by raising the tenant's usage to `own` and the cluster's to `total`.
    pub(crate) fn check_share(&self, stock: Stock, tenant: &str, own: u64, total: u64) -> ApplyResult {
        if !self.knows_shares() {
            return self.check_limit_of_version_7(stock, own, total);
        }
        let (documents, (setting, things)) = (&self.machine.documents, stock.names());
        let is_operator = tenant.is_empty();
        let most = self.cluster_limit(stock);
        let may_use_reserve = own <= if is_operator { most } else { (most / SMALL_TENANT_DIVISOR).max(1) };
        if total > most.saturating_add(if may_use_reserve { most / RESERVE_DIVISOR } else { 0 }) {
            let refusal = if stock == Stock::LiveTasks { Refusal::LimitExceeded } else { Refusal::TooMany };
            let is_setting = matches!(stock, Stock::LiveTasks | Stock::Agents | Stock::AutomaticBudgets);
            let source = if is_setting { format!(" (the setting limits.{setting})") } else { String::new() };
            return refuse(refusal, "", format!("the cluster has no room for more than {most} {things}{source}"));
        }
        let allowed = documents.tenant(tenant);
        let max_live = allowed.max_live.filter(|_| stock == Stock::LiveTasks).map(|_| u64::MAX);
        // If the tenant has a `max_live` setting, the default limit on live tasks does not apply. `check_room` enforces
        // `max_live` instead.
        let share = stock.within(&allowed.shares).or(max_live).unwrap_or(stock.within(&documents.settings().shares));
        if own > share && !is_operator {
            let advice = format!("free some, or ask the operator to raise shares.{setting}");
            let detail = format!("the tenant {tenant:?} may have {share} {things} and would have {own}: {advice}");
            return refuse(Refusal::TenantLimit, "", detail);
        }
        Ok(())
    }

    /// Returns the limit for all tenants together. It does not include the extra reserve that is set aside for tenants with low
    /// usage.
    fn cluster_limit(&self, stock: Stock) -> u64 {
        let settings = self.machine.documents.settings().limits;
        match stock {
            Stock::LiveTasks => settings.live_tasks.min(limits::LIVE_TASKS_MAX as u64),
            Stock::Agents => settings.agents.min(limits::AGENTS_MAX as u64),
            Stock::AutomaticBudgets => settings.automatic_budgets,
            Stock::Blobs => limits::BLOBS_MAX,
            Stock::LabelBytes => u64::MAX,
            _ => limits::SHARES_IN_CLUSTER * stock.within(&Shares::<u64>::default()),
        }
    }

    /// Applies the limits that were in force before machine version 8. At that time the whole cluster was limited to the amount
    /// that a single tenant now gets by default. The error messages must not change, because command results are part of the
    /// state hash.
    fn check_limit_of_version_7(&self, stock: Stock, own: u64, total: u64) -> ApplyResult {
        let share = stock.within(&Shares::<u64>::default());
        let most =
            if matches!(stock, Stock::LiveTasks | Stock::Agents | Stock::Blobs) { self.cluster_limit(stock) } else { share };
        match stock {
            Stock::LabelBytes => Ok(()),
            Stock::Blobs if total <= most && own > share => {
                refuse(Refusal::TenantLimit, "", format!("the tenant has {share} blobs"))
            }
            _ if total <= most => Ok(()),
            Stock::LiveTasks => refuse(Refusal::LimitExceeded, "", format!("at most {most} tasks may be live")),
            Stock::Agents => refuse(Refusal::LimitExceeded, "", format!("at most {most} agents may be registered")),
            Stock::Locks => refuse(Refusal::TooMany, "", format!("{most} locks are held")),
            Stock::Signals => refuse(Refusal::TooMany, "", format!("{most} signals of the last day are kept")),
            _ => refuse(Refusal::TooMany, "", format!("there are {most} {}", stock.names().0)),
        }
    }
}
