//! Assigns numbers to the constraints on starting a task: concurrency limits, rate limits and gangs (tasks that must start
//! together). The numbers stay valid until the scheduling policy is next sent the whole state, and 0 means no constraint.
//!
//! For a concurrency key, the policy counts only running attempts, but suspended tasks can keep slots too. While they do, the
//! key's limits are sent again with a lower maximum. A task that may reuse the slot of a related task gets a separate limit.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use codec::command::StartRules;
use codec::row::{TaskRow, key};
use codec::{Message, TaskId};
use machine::KeyUser;
use serde::Serialize;

use super::Live;
use super::columns::{Columns, json};

/// Identifies a concurrency or rate limit by its tenant, its encoded rules, and the related tasks whose concurrency slot a task
/// under this limit may reuse.
type LimitName = (String, Vec<u8>, KeyUser);

/// Assigns numbers to concurrency and rate limits for the scheduling policy. Tasks of one tenant with equal limits share a limit
/// number, and limits with the same key share a key number.
#[derive(Default)]
pub struct Limits {
    numbers: HashMap<LimitName, u32>,
    given: u32,
    keys: HashMap<(String, String), u32>,
    rates: HashMap<(String, String), u32>,
    /// The limits of each concurrency key, indexed by limit number. They are boxed, because a map allocates room for eleven
    /// entries and most keys have one.
    by_key: HashMap<Vec<u8>, BTreeMap<u32, Box<KeyLimit>>>,
    /// For each task, the limits to drop when it finishes, each with its concurrency key.
    by_task: HashMap<TaskId, Vec<(LimitName, Vec<u8>)>>,
    /// Concurrency keys whose free capacity must be recomputed at the end of the batch.
    changed: BTreeSet<Vec<u8>>,
}

struct KeyLimit {
    user: KeyUser,
    /// The maximum concurrency that the tasks requested.
    max: u32,
    told: LimitJson,
}

#[derive(Serialize)]
struct LimitJson {
    limit: u32,
    key: u32,
    max: u32,
    rate: u32,
    per_minute: u32,
    /// The number of slots kept by suspended tasks, which is already subtracted from `max`, and the ids of some of those tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept: Option<(u32, Vec<String>)>,
}

fn number_of(numbers: &mut HashMap<(String, String), u32>, tenant: &str, name: &str) -> u32 {
    let next = numbers.len() as u32 + 1;
    *numbers.entry((tenant.to_owned(), name.to_owned())).or_insert(next)
}

impl Limits {
    /// Returns how many concurrency and rate limits have been given a number by which the scheduler refers to them.
    pub fn len(&self) -> usize {
        self.given as usize
    }

    /// Returns the task's limit number. A new limit is also added to `columns`.
    pub fn of(&mut self, id: TaskId, task: &TaskRow, live: &dyn Live, columns: &mut Columns) -> u32 {
        let rules = task.start.as_deref().cloned().map(|rules| StartRules { gang: None, ..rules }).unwrap_or_default();
        if rules == StartRules::default() {
            return 0;
        }
        let name = (task.tenant.clone(), rules.encode_to_vec(), live.key_user(id));
        if let Some(number) = self.numbers.get(&name) {
            return *number;
        }
        self.given += 1;
        let limit = self.given;
        let (mut told, tenant) = (LimitJson { limit, key: 0, max: 0, rate: 0, per_minute: 0, kept: None }, &task.tenant);
        if let Some(rule) = &rules.concurrency {
            (told.key, told.max) = (number_of(&mut self.keys, tenant, &rule.key), rule.max);
        }
        if let Some(rule) = &rules.rate_limit {
            (told.rate, told.per_minute) = (number_of(&mut self.rates, tenant, &rule.key), rule.per_minute);
        }
        columns.limits.extend(json(&told));
        if let Some(rule) = &rules.concurrency {
            let (key, user) = (key::tenant_scoped(tenant, &rule.key), name.2.clone());
            if let Some(anchor) = user.own.or(user.ancestors.first().copied()) {
                self.by_task.entry(anchor).or_default().push((name.clone(), key.clone()));
            }
            self.by_key.entry(key.clone()).or_default().insert(limit, Box::new(KeyLimit { user, max: rule.max, told }));
            self.changed.insert(key);
        }
        self.numbers.insert(name, limit);
        limit
    }

    pub fn places_changed(&mut self, key: &[u8]) {
        self.changed.insert(key.to_vec());
    }

    /// Drops the concurrency limits that were created for a finished task and its descendants. Descendants that outlive the task
    /// are scheduled with the full maximum again. If the state machine then rejects one of their assignments, they get a new
    /// limit.
    pub fn ended(&mut self, task: TaskId, columns: &mut Columns) {
        for (name, key) in self.by_task.remove(&task).unwrap_or_default() {
            let limit = self.numbers.remove(&name).and_then(|number| self.by_key.get_mut(&key)?.remove(&number));
            if let Some(KeyLimit { max, told, .. }) = limit.map(|limit| *limit).filter(|limit| limit.told.kept.is_some()) {
                columns.limits.extend(json(&LimitJson { max, kept: None, ..told }));
            }
        }
    }

    /// Adds the limits whose free capacity has changed to `columns`. Returns whether there were any.
    pub fn update(&mut self, live: &dyn Live, columns: &mut Columns) -> bool {
        let told_before = columns.limits.len();
        for key in std::mem::take(&mut self.changed) {
            let Some(limits) = self.by_key.get_mut(&key) else { continue };
            let places = live.key_places(&key);
            for KeyLimit { user, max, told } in limits.values_mut().map(Box::as_mut) {
                let allowed = places.as_ref().map_or(*max, |places| places.running.saturating_add(places.room_for(user, *max)));
                let keepers = || places.iter().flat_map(|places| &places.kept_by).map(TaskId::to_string).collect();
                let kept = (allowed < *max).then(|| (*max - allowed, keepers()));
                if told.kept != kept {
                    (told.max, told.kept) = (allowed.min(*max), kept);
                    columns.limits.extend(json(told));
                }
            }
        }
        columns.limits.len() > told_before
    }
}

/// Assigns a number to each gang (a group of tasks that must start together), identified by its tenant, id and size.
#[derive(Default)]
pub struct Gangs {
    numbers: HashMap<(String, String, u32), u32>,
}

#[derive(Serialize)]
struct GangJson {
    gang: u32,
    size: u32,
}

impl Gangs {
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Returns the number of the task's gang, the group of tasks that must start together. Returns 0 if it has no gang or has
    /// been assigned before (see `machine::start`).
    pub fn of(&mut self, task: &TaskRow, columns: &mut Columns) -> u32 {
        let rule = task.start.as_ref().and_then(|rules| rules.gang.as_ref()).filter(|_| task.attempts == 0);
        let Some(rule) = rule else { return 0 };
        let next = self.numbers.len() as u32 + 1;
        *self.numbers.entry((task.tenant.clone(), rule.id.clone(), rule.size)).or_insert_with(|| {
            columns.gangs.extend(json(&GangJson { gang: next, size: rule.size }));
            next
        })
    }
}
