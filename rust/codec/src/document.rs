//! The operator's documents: JSON objects that every node holds and that change by command.
//!
//! The edge checks a document against its schema and stores it as text. Typed here are those on which apply or the
//! leader acts. What always holds: a member that is left out has its default, and the defaults stand here alone; a
//! member that this release does not know is passed over, so that two releases can run side by side.

use std::collections::BTreeMap;

use prost::Enumeration;
use serde::{Deserialize, Serialize};

use crate::row::TaskRow;
use crate::rule::Rule;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum DocumentKind {
    /// [`Settings`]; one in a cluster.
    Settings = 0,
    /// [`Tenant`], by the tenant's name.
    Tenant = 1,
    /// [`Pause`].
    Pause = 2,
    /// A graph with parameters, known to the edge alone.
    Template = 3,
    /// A calendar's task, known to the edge alone but for when it fires.
    Schedule = 4,
    /// Who may do what, with the hash of a secret; known to the edge alone.
    Token = 5,
}

impl DocumentKind {
    pub const ALL: [DocumentKind; 6] = [Self::Settings, Self::Tenant, Self::Pause, Self::Template, Self::Schedule, Self::Token];

    /// The name in commands and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Tenant => "tenant",
            Self::Pause => "pause",
            Self::Template => "template",
            Self::Schedule => "schedule",
            Self::Token => "token",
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
    pub conflicts: Conflicts,
}

/// How conflicts are settled where the task itself says nothing. What neither names has the default of its kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conflicts {
    /// By pattern over the names of resources, as tasks write them; the longest that meets the resource counts.
    pub keys: BTreeMap<String, Rule>,
    pub task_types: BTreeMap<String, Rule>,
}

/// What each term of a score counts (docs/scheduling.md), in basis points; together 10,000.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Weights {
    /// How well the agent's capabilities match.
    #[serde(rename = "match")]
    pub matching: u16,
    pub success: u16,
    pub load: u16,
    /// How little capacity the task would make useless.
    pub fit: u16,
    /// Data that is where the agent is.
    pub data: u16,
    /// Spread over nodes.
    pub spread: u16,
}

impl Weights {
    pub const SUM: u32 = 10_000;

    /// In the order in which terms are proposed.
    pub fn in_order(&self) -> [u16; 6] {
        [self.matching, self.success, self.load, self.fit, self.data, self.spread]
    }
}

impl Default for Weights {
    fn default() -> Self {
        Self { matching: 4_000, success: 2_000, load: 1_500, fit: 1_500, data: 500, spread: 500 }
    }
}

/// What may be kept. Whichever bound comes first deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retention {
    /// Age of ended tasks since their end, in wall time.
    pub tasks_ms: u64,
    pub tasks_max: u64,
    /// Payload and result bytes of ended tasks.
    pub tasks_bytes_max: u64,
    /// Age of idempotency keys, in cluster time.
    pub keys_ms: u64,
    pub keys_max: u64,
    /// Age of what watch can replay, in wall time.
    pub events_ms: u64,
    /// Revisions that watch can replay.
    pub events_max: u64,
    /// Age of lost agents and of those that left, in wall time.
    pub agents_ms: u64,
    /// Age of records of what operators did, in wall time.
    pub audits_ms: u64,
    /// A record has at most 1.3 kB.
    pub audits_max: u64,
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
        }
    }
}

/// Beyond these, submits and registrations are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Tasks that have not ended.
    pub live_tasks: u64,
    /// Agents, those lost or left included until retention forgets them.
    pub agents: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { live_tasks: 2_000_000, agents: 100_000 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tenant {
    /// Share of the agents under contention, against the other tenants' weights.
    pub weight: u32,
    /// Tasks that have not ended; `None` for no limit.
    pub max_live: Option<u64>,
    /// Payload bytes of tasks that have not ended; `None` for no limit.
    pub max_bytes: Option<u64>,
    /// Bytes of blobs; `None` for no limit.
    pub max_blob_bytes: Option<u64>,
}

impl Default for Tenant {
    fn default() -> Self {
        Self { weight: 1, max_live: None, max_bytes: None, max_blob_bytes: None }
    }
}

/// Tasks that are accepted and given to no agent: those of a type, of a tenant or with a label, or all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pause {
    pub all: bool,
    pub task_type: Option<String>,
    pub tenant: Option<String>,
    /// `key=value`.
    pub label: Option<String>,
}

impl Pause {
    /// Whether a task that is ready stays where it is.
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
    fn what_is_left_out_has_its_default_and_what_is_unknown_is_passed_over() {
        let read: Settings =
            serde_json::from_str(r#"{"weights": {"match": 1}, "retention": {"tasks_max": 5}, "new": {}}"#).expect("read");
        assert_eq!(read.weights, Weights { matching: 1, ..Weights::default() });
        assert_eq!(read.retention, Retention { tasks_max: 5, ..Retention::default() });
        assert_eq!(read.limits, Limits::default());
        assert_eq!(Weights::default().in_order().into_iter().map(u32::from).sum::<u32>(), Weights::SUM);
    }

    #[test]
    fn a_pause_holds_what_it_names() {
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
