//! The newest state of the in-memory indexes. Keys that share a prefix, such as those of one agent, form a *list*.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use codec::TaskId;
use codec::row::{Cf, index};
use smallvec::SmallVec;

use super::BY_LIVE_STATUS;
use super::placement::Placement;

/// A whole index key. It is stored inline unless its tenant or agent has a long name.
pub(super) type Key = SmallVec<u8, 64>;
/// The prefix that all keys of a list share. No list's prefix is the beginning of another's.
type Prefix = Arc<[u8]>;
/// The rest of a key as big-endian words, which compare faster than bytes. Lists of agents leave out the first word.
type Suffix = [u64; 3];

/// A key that a write added or removed.
#[derive(Debug)]
pub(super) struct Toggle {
    prefix: Prefix,
    suffix: Suffix,
    pub added: bool,
}

#[derive(Debug, Default)]
pub(super) struct Lists {
    lists: Members,
    /// The lists that each live task is in. A write changes neighboring ids in order, so a tree has far fewer cache misses
    /// than a hash table.
    tasks: BTreeMap<TaskId, Listed>,
}

#[derive(Debug, Default)]
struct Members(BTreeMap<Prefix, (Prefix, BTreeSet<Suffix>)>);

#[derive(Debug)]
struct Listed {
    created_wall_us: u64,
    status: Prefix,
    agent: Option<Prefix>,
}

impl Lists {
    /// Updates the lists for a row that is written or deleted, and appends the keys that change to `toggles`.
    pub(super) fn change(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>, toggles: &mut Vec<Toggle>) {
        if cf == Cf::Task
            && let Ok(id) = TaskId::from_slice(key)
        {
            self.place(id, value.and_then(Placement::of_live_task), toggles);
        } else if cf == Cf::Index
            && let Some((prefix @ [index::BY_CALL, ..], id)) = key.split_last_chunk()
        {
            match value {
                Some(_) => drop(self.lists.add(prefix, by_id(TaskId(*id)), toggles)),
                None => self.lists.remove(prefix, by_id(TaskId(*id)), toggles),
            }
        }
    }

    fn place(&mut self, id: TaskId, now: Option<Placement<'_>>, toggles: &mut Vec<Toggle>) {
        let lists = &mut self.lists;
        let Some(now) = now else {
            if let Some(before) = self.tasks.remove(&id) {
                lists.remove(&before.status, by_age(before.created_wall_us, id), toggles);
                before.agent.iter().for_each(|agent| lists.remove(agent, by_id(id), toggles));
            }
            return;
        };
        let status = prefix_of(&[BY_LIVE_STATUS, now.status as u8], now.tenant);
        let agent = (!now.agent_id.is_empty()).then(|| prefix_of(&[index::BY_AGENT], now.agent_id));
        let (created_wall_us, age) = (now.created_wall_us, by_age(now.created_wall_us, id));
        let listed = match self.tasks.entry(id) {
            btree_map::Entry::Occupied(listed) => listed.into_mut(),
            btree_map::Entry::Vacant(new) => {
                new.insert(Listed { created_wall_us, status: lists.add(&status, age, toggles), agent: None })
            }
        };
        if (&*listed.status, listed.created_wall_us) != (&*status, created_wall_us) {
            lists.remove(&listed.status, by_age(listed.created_wall_us, id), toggles);
            (listed.status, listed.created_wall_us) = (lists.add(&status, age, toggles), created_wall_us);
        }
        if listed.agent.as_deref() != agent.as_deref() {
            if let Some(before) = listed.agent.as_ref().filter(|_| !mutant::active("agent-keeps-lost-task")) {
                lists.remove(before, by_id(id), toggles);
            }
            listed.agent = agent.map(|agent| lists.add(&agent, by_id(id), toggles));
        }
    }

    /// Returns the keys that start with `prefix`, in order from `start` on. `start` must not be less than `prefix`.
    pub(super) fn keys<'l>(&'l self, prefix: &'l [u8], start: &'l [u8]) -> impl Iterator<Item = Key> + 'l {
        let before = self.lists.0.range::<[u8], _>((Unbounded, Included(start))).next_back();
        let first = before.map(|(list, _)| &**list).filter(|list| start.starts_with(list)).unwrap_or(start);
        let keys = self.lists.0.range::<[u8], _>((Included(first), Unbounded)).flat_map(move |(list, (_, members))| {
            let lowest = start.strip_prefix(&**list).map_or(Suffix::default(), |rest| suffix_at(list, rest));
            members.range(lowest..).map(move |suffix| key_of(list, suffix))
        });
        keys.skip_while(move |key| **key < *start).take_while(move |key| key.starts_with(prefix))
    }
}

impl Members {
    /// Adds a key, and returns its list's prefix.
    fn add(&mut self, prefix: &[u8], suffix: Suffix, toggles: &mut Vec<Toggle>) -> Prefix {
        let (prefix, members) = match self.0.get_mut(prefix) {
            Some(list) => list,
            None => self.0.entry(prefix.into()).or_insert_with_key(|prefix| (prefix.clone(), BTreeSet::new())),
        };
        if members.insert(suffix) {
            toggles.push(Toggle { prefix: prefix.clone(), suffix, added: true });
        }
        prefix.clone()
    }

    fn remove(&mut self, prefix: &[u8], suffix: Suffix, toggles: &mut Vec<Toggle>) {
        let Some((shared, members)) = self.0.get_mut(prefix) else { return };
        if members.remove(&suffix) {
            toggles.push(Toggle { prefix: shared.clone(), suffix, added: false });
        }
        if members.is_empty() {
            self.0.remove(prefix);
        }
    }
}

impl Toggle {
    pub(super) fn key(&self) -> Key {
        key_of(&self.prefix, &self.suffix)
    }

    /// Returns false if the key certainly does not start with `prefix`. This is cheaper than building the key.
    pub(super) fn may_start_with(&self, prefix: &[u8]) -> bool {
        self.prefix.starts_with(prefix) || prefix.starts_with(&self.prefix)
    }
}

fn prefix_of(index: &[u8], name: &[u8]) -> Key {
    let mut prefix = Key::from(index);
    prefix.push(name.len() as u8);
    prefix.extend(name);
    prefix
}

fn by_id(id: TaskId) -> Suffix {
    let id = u128::from_be_bytes(id.0);
    [0, (id >> 64) as u64, id as u64]
}

/// Returns a suffix that sorts the newest task first.
fn by_age(created_wall_us: u64, id: TaskId) -> Suffix {
    let [_, high, low] = by_id(id);
    [!created_wall_us, !high, !low]
}

/// Returns the number of words at the start of a suffix that are not part of the list's keys.
fn unused_words(list: &[u8]) -> usize {
    usize::from(list.first() != Some(&BY_LIVE_STATUS))
}

fn key_of(list: &[u8], suffix: &Suffix) -> Key {
    let mut key = Key::from(list);
    suffix[unused_words(list)..].iter().for_each(|word| key.extend(&word.to_be_bytes()));
    key
}

/// Reads the rest of a key as a suffix. Missing bytes count as zeros, and surplus bytes are ignored.
fn suffix_at(list: &[u8], rest: &[u8]) -> Suffix {
    let mut suffix = Suffix::default();
    for (word, bytes) in suffix[unused_words(list)..].iter_mut().zip(rest.chunks(8)) {
        let mut padded = [0; 8];
        padded[..bytes.len()].copy_from_slice(bytes);
        *word = u64::from_be_bytes(padded);
    }
    suffix
}
