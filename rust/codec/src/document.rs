//! Configuration documents, which are JSON objects that are stored on every node and changed by commands.
//!
//! The HTTP layer validates a document against its schema and stores it as text. This module has types for the documents that the
//! state machine or the leader uses. An omitted field gets its default, and the defaults are defined only here. Unknown fields
//! are ignored, so that two releases can run side by side.

use std::collections::BTreeMap;

use prost::Enumeration;
use serde::{Deserialize, Serialize};

use crate::row::TaskRow;
use crate::rule::Rule;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum DocumentKind {
    /// The cluster's single [`Settings`] document.
    Settings = 0,
    /// A [`Tenant`] document, named after its tenant.
    Tenant = 1,
    /// A [`Pause`], which stops matching tasks from being assigned.
    Pause = 2,
    /// A graph with parameters. Only the HTTP layer interprets it.
    Template = 3,
    /// A task that is submitted repeatedly at scheduled times. The state machine tracks only the time at which it is next due.
    Schedule = 4,
    /// An access token's permissions and the hash of its secret. Only the HTTP layer interprets it.
    Token = 5,
    /// What the cluster demands of its nodes' security settings. Only the HTTP layer interprets it. Added in machine version 15.
    Access = 6,
    /// The [`Restore`] of a cluster that was restored from a backup. Added in machine version 15.
    Restore = 7,
}

impl DocumentKind {
    pub const ALL: [DocumentKind; 8] =
        [Self::Settings, Self::Tenant, Self::Pause, Self::Template, Self::Schedule, Self::Token, Self::Access, Self::Restore];

    /// Returns the name used in commands and error messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Tenant => "tenant",
            Self::Pause => "pause",
            Self::Template => "template",
            Self::Schedule => "schedule",
            Self::Token => "token",
            Self::Access => "access",
            Self::Restore => "restore",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub weights: Weights,
    pub retention: Retention,
    pub limits: Limits,
    pub shares: Shares<u64>,
    pub conflicts: Conflicts,
    pub currency: Currency,
}

/// What a cluster remembers about the backups from which it was restored. The default describes one that never was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restore {
    /// True until an operator has confirmed the latest restore.
    pub is_held: bool,
    /// The wall time of the backup's last write.
    pub backup_wall_us: u64,
    /// The first revision of the restored cluster.
    pub first_revision: u64,
    /// A task that was submitted below this revision may have made any effect in the earlier cluster.
    pub doubted_below_revision: u64,
    /// So may a run of a schedule whose due time is not later than this.
    pub doubted_until_wall_us: u64,
    /// Every new attempt has a higher epoch than this.
    pub epoch_floor: u32,
    /// The ids of the clusters from which this one descends, as in the cluster's status. Their clients may follow it.
    pub earlier_cluster_ids: Vec<String>,
    /// The wall times of each confirmed restore's backup and release, oldest first.
    pub gaps: Vec<(u64, u64)>,
}

impl Restore {
    /// Returns the wall time that lies `age_us` before `now_us`, if the time between a backup and its release does not count.
    pub fn time_before(&self, now_us: u64, age_us: u64) -> u64 {
        let skip =
            |at: u64, &(from, until): &(u64, u64)| if at < until { at.saturating_sub(until.saturating_sub(from)) } else { at };
        self.gaps.iter().rev().fold(now_us.saturating_sub(age_us), skip)
    }
}

/// The code of the currency in which the cluster counts money. Amounts are never converted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Currency(pub String);

impl Default for Currency {
    fn default() -> Self {
        Self("USD".into())
    }
}

impl Settings {
    /// Returns whether `json` is a settings document in which an operator has set `shares.budgets`. The default value does not
    /// count beside `shares.automatic_budgets`, because settings that were read and written back contain all defaults. Only
    /// machine versions 13 and 14 use this.
    pub fn sets_share_of_budgets(json: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Given {
            shares: Shares<Option<u64>>,
        }
        let Ok(Given { shares }) = serde_json::from_slice(json) else { return false };
        shares.budgets.is_some_and(|budgets| budgets != Shares::<u64>::default().budgets || shares.automatic_budgets.is_none())
    }

    /// Returns whether `json` is a settings document that names a size limit for ended tasks.
    pub fn sets_size_bound(json: &[u8]) -> bool {
        serde_json::from_slice::<serde_json::Value>(json).is_ok_and(|given| given.pointer("/retention/tasks_bytes_max").is_some())
    }

    /// Returns whether `json` is a settings document whose size limit for ended tasks is lower than the default.
    pub fn lowers_size_bound(json: &[u8]) -> bool {
        serde_json::from_slice::<Self>(json).is_ok_and(|new| new.retention.tasks_bytes_max < Retention::default().tasks_bytes_max)
    }
}

/// The conflict rules for tasks that do not set their own. If none matches, the default for the kind of conflict applies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conflicts {
    /// Rules by resource pattern. The longest pattern that matches the resource is used.
    pub keys: BTreeMap<String, Rule>,
    pub task_types: BTreeMap<String, Rule>,
    /// Whether tasks protect their claims, by resource pattern and by task type. Both apply from machine version 14 on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub protected_keys: BTreeMap<String, bool>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub protected_task_types: BTreeMap<String, bool>,
}

/// The weight of each term in an agent's score, in basis points that add up to 10,000 (docs/concepts/scheduling.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Weights {
    /// Weight of how well the agent's capabilities match the task.
    #[serde(rename = "match")]
    pub matching: u16,
    pub success: u16,
    pub load: u16,
    /// Weight of how well the task fits the agent's free resources. A good fit leaves little capacity that no other task could
    /// use.
    pub fit: u16,
    /// Weight of the task's data being local to the agent.
    pub data: u16,
    /// Weight of spreading tasks across nodes.
    pub spread: u16,
}

impl Weights {
    pub const SUM: u32 = 10_000;

    /// Returns the weights in a fixed order, which is also the order in which an assignment lists the components of an agent's
    /// score.
    pub fn in_order(&self) -> [u16; 6] {
        [self.matching, self.success, self.load, self.fit, self.data, self.spread]
    }
}

impl Default for Weights {
    fn default() -> Self {
        Self { matching: 4_000, success: 2_000, load: 1_500, fit: 1_500, data: 500, spread: 500 }
    }
}

/// Retention limits. Data is deleted as soon as any one of its limits is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retention {
    /// How long a task is kept after it ends, in wall time.
    pub tasks_ms: u64,
    pub tasks_max: u64,
    /// Maximum total size of the data, results and steps of ended tasks, and of the blobs that only ended tasks refer to.
    pub tasks_bytes_max: u64,
    /// How long idempotency keys are kept, in cluster time.
    pub keys_ms: u64,
    pub keys_max: u64,
    /// How long events are kept for watches to replay, in wall time.
    pub events_ms: u64,
    /// Maximum number of revisions that a watch can replay.
    pub events_max: u64,
    /// How long an agent is kept after it is lost or leaves, in wall time.
    pub agents_ms: u64,
    /// How long audit records are kept, in wall time.
    pub audits_ms: u64,
    /// Maximum number of audit records. Each takes at most 1.6 kB.
    pub audits_max: u64,
    /// How long a session is kept after its last turn has ended, in wall time. `None` keeps it until it is deleted.
    ///
    /// `None` is shown as null. A request keeps the limits that it omits, so settings that are put back must name all of them.
    pub sessions_ms: Option<u64>,
}

impl Default for Retention {
    fn default() -> Self {
        const HOUR_MS: u64 = 3_600_000;
        Self {
            tasks_ms: 7 * 24 * HOUR_MS,
            tasks_max: 10_000_000,
            tasks_bytes_max: 50 << 30,
            keys_ms: 24 * HOUR_MS,
            keys_max: 10_000_000,
            events_ms: HOUR_MS,
            events_max: 1_000_000,
            agents_ms: 24 * HOUR_MS,
            audits_ms: 90 * 24 * HOUR_MS,
            audits_max: 800_000,
            sessions_ms: None,
        }
    }
}

/// Cluster-wide limits, above which task submissions and agent registrations are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Maximum number of tasks that have not ended.
    pub live_tasks: u64,
    /// Maximum number of agents, including those that were lost or have left until retention deletes them.
    pub agents: u64,
    pub automatic_budgets: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { live_tasks: 2_000_000, agents: 100_000, automatic_budgets: 4_000_000 }
    }
}

/// Per-tenant limits on shared resources. The settings define the defaults, and a tenant's own document can override them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, bound(deserialize = "T: Deserialize<'de>, Shares<T>: Default"))]
pub struct Shares<T> {
    pub schedules: T,
    pub templates: T,
    pub quotas: T,
    pub budgets: T,
    /// Maximum number of budgets that were created on first use. It applies from machine version 13 on.
    pub automatic_budgets: T,
    pub leases: T,
    /// Maximum number of locks held at once.
    pub locks: T,
    /// Maximum number of distinct signal names sent to the tenant within the last day.
    pub signals: T,
    /// Maximum number of tasks that agents can be bidding for at once. Further tasks skip the bidding and are queued normally.
    pub negotiations: T,
    pub blobs: T,
    /// Maximum number of agents dedicated to this tenant, including lost ones until retention deletes them.
    pub agents: T,
    /// Maximum number of tasks that have not ended.
    pub live_tasks: T,
    /// Maximum total size of the labels of tasks that have not ended. Every node keeps these labels in memory.
    pub label_bytes: T,
}

/// The state machine depends on these defaults, so changing one requires a new machine version.
impl Default for Shares<u64> {
    fn default() -> Self {
        Self {
            schedules: 10_000,
            templates: 10_000,
            quotas: 10_000,
            budgets: 100_000,
            automatic_budgets: 1_000_000,
            leases: 100_000,
            locks: 100_000,
            signals: 100_000,
            negotiations: 10_000,
            blobs: 200_000,
            agents: 100_000,
            live_tasks: 2_000_000,
            label_bytes: 64 << 30,
        }
    }
}

impl Default for Shares<Option<u64>> {
    fn default() -> Self {
        Self {
            schedules: None,
            templates: None,
            quotas: None,
            budgets: None,
            automatic_budgets: None,
            leases: None,
            locks: None,
            signals: None,
            negotiations: None,
            blobs: None,
            agents: None,
            live_tasks: None,
            label_bytes: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tenant {
    /// The tenant's share of the agents when they are contended, relative to the other tenants' weights.
    pub weight: u32,
    /// Maximum number of tasks that have not ended, or `None` for no limit.
    pub max_live: Option<u64>,
    /// Maximum total payload size of the tasks that have not ended, or `None` for no limit.
    pub max_bytes: Option<u64>,
    /// Maximum total size of the tenant's blobs, or `None` for no limit.
    pub max_blob_bytes: Option<u64>,
    /// This tenant's own limits on schedules, locks, agents and other resources. A limit that is `None` uses the default from the
    /// cluster's settings.
    pub shares: Shares<Option<u64>>,
}

impl Default for Tenant {
    fn default() -> Self {
        Self { weight: 1, max_live: None, max_bytes: None, max_blob_bytes: None, shares: Shares::default() }
    }
}

/// A pause, which stops tasks from being assigned while still accepting them. It selects a task type, a tenant, a label or all
/// tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pause {
    pub all: bool,
    pub task_type: Option<String>,
    pub tenant: Option<String>,
    /// Selects the tasks that have this label, written as `key=value`.
    pub label: Option<String>,
}

impl Pause {
    /// Returns whether this pause prevents the task from being assigned.
    pub fn holds(&self, task: &TaskRow) -> bool {
        let label = self.label.as_deref().and_then(|label| label.split_once('='));
        self.all
            || self.task_type.as_ref().is_some_and(|wanted| *wanted == task.task_type)
            || self.tenant.as_ref().is_some_and(|wanted| *wanted == task.tenant)
            || label.is_some_and(|(key, value)| task.labels.iter().any(|l| l.key == key && l.value == value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Label;

    #[test]
    fn missing_fields_get_defaults_and_unknown_fields_are_ignored() {
        let read: Settings =
            serde_json::from_str(r#"{"weights": {"match": 1}, "retention": {"tasks_max": 5}, "new": {}}"#).expect("read");
        assert_eq!(read.weights, Weights { matching: 1, ..Weights::default() });
        assert_eq!(read.retention, Retention { tasks_max: 5, ..Retention::default() });
        assert_eq!(read.limits, Limits::default());
        assert_eq!(Weights::default().in_order().into_iter().map(u32::from).sum::<u32>(), Weights::SUM);
    }

    #[test]
    fn pause_matches_by_type_tenant_label_or_all() {
        let label = |key: &str, value: &str| Label { key: key.into(), value: value.into() };
        let labels = vec![label("a", "b=c")];
        let task = TaskRow { task_type: "t".into(), tenant: "x".into(), labels, ..TaskRow::default() };
        let holds = |json: &str| serde_json::from_str::<Pause>(json).expect("read").holds(&task);
        for json in [r#"{"all":true}"#, r#"{"task_type":"t"}"#, r#"{"tenant":"x"}"#, r#"{"label":"a=b=c"}"#] {
            assert!(holds(json), "{json}");
        }
        for json in ["{}", r#"{"task_type":"x"}"#, r#"{"tenant":"t"}"#, r#"{"label":"a=b"}"#, r#"{"label":"a"}"#] {
            assert!(!holds(json), "{json}");
        }
    }
}
