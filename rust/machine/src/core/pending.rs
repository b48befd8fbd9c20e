//! The rows that have been set or deleted, but not yet written to the store.

use std::collections::BTreeMap;
use std::ops::Bound;

use codec::TaskId;
use codec::row::{Cf, Change, key};

/// A row's new value, or `None` if the row is deleted.
type Value = Option<Vec<u8>>;

#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Most rows are those of tasks. Unlike other keys, their ids need no allocation and are compared as integers.
    tasks: BTreeMap<TaskId, Value>,
    /// The other rows, by column family.
    others: [BTreeMap<Vec<u8>, Value>; Cf::ALL.len()],
}

impl Pending {
    pub(crate) fn set_task(&mut self, id: TaskId, value: Value) {
        self.tasks.insert(id, value);
    }

    pub(crate) fn set(&mut self, cf: Cf, key: Vec<u8>, value: Value) {
        match cf {
            Cf::Task => self.set_task(TaskId::from_slice(&key).expect("the key of a task's row is its id"), value),
            _ => drop(self.others[cf as usize].insert(key, value)),
        }
    }

    /// Returns a row's new value, or `None` if the row has not changed.
    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Option<&Value> {
        match cf {
            Cf::Task => self.tasks.get(&TaskId::from_slice(key).ok()?),
            _ => self.others[cf as usize].get(key),
        }
    }

    /// Returns whether any row of the column family has changed.
    pub(super) fn has_rows(&self, cf: Cf) -> bool {
        !self.others[cf as usize].is_empty() || (cf == Cf::Task && !self.tasks.is_empty())
    }

    /// Visits the changed rows whose keys have the given prefix, in key order from `start` (inclusive).
    pub(super) fn scan<'a>(&'a self, cf: Cf, prefix: &[u8], start: &[u8], mut visit: impl FnMut(&'a [u8], &'a Value)) {
        let start = start.max(prefix);
        if cf == Cf::Task {
            let mut first = TaskId::default();
            first.0.iter_mut().zip(start).for_each(|(byte, given)| *byte = *given);
            let rows = self.tasks.range(first..).skip_while(|(id, _)| id.0[..] < *start);
            rows.take_while(|(id, _)| id.0.starts_with(prefix)).for_each(|(id, value)| visit(&id.0, value));
        } else {
            let rows = self.others[cf as usize].range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
            rows.take_while(|(key, _)| key.starts_with(prefix)).for_each(|(key, value)| visit(key, value));
        }
    }

    /// Returns the changes, sorted by column family and key.
    pub(crate) fn into_changes(mut self) -> Vec<Change> {
        let mut changes = Vec::with_capacity(self.tasks.len() + self.others.iter().map(BTreeMap::len).sum::<usize>());
        for (cf, rows) in Cf::ALL.into_iter().zip(self.others) {
            if cf == Cf::Task {
                let tasks = std::mem::take(&mut self.tasks);
                changes.extend(tasks.into_iter().map(|(id, value)| Change { cf, key: key::task(id), value }));
            }
            changes.extend(rows.into_iter().map(|(key, value)| Change { cf, key, value }));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_found_like_other_rows() {
        let mut pending = Pending::default();
        let keys = [[2; 16], [0; 16], [1; 16]].map(Vec::from);
        for cf in [Cf::Value, Cf::Task] {
            keys.iter().for_each(|key| pending.set(cf, key.clone(), (key[0] > 0).then(|| key.clone())));
        }
        let bounds: [&[u8]; 6] = [&[], &[0], &[1], &[1; 16], &[1; 17], &[3]];
        for (prefix, start) in bounds.into_iter().flat_map(|prefix| bounds.map(|start| (prefix, start))) {
            let [tasks, values] = [Cf::Task, Cf::Value].map(|cf| {
                let mut found = Vec::new();
                pending.scan(cf, prefix, start, |key, value| found.push((key, value)));
                (found, pending.get(cf, start))
            });
            assert_eq!(tasks, values, "prefix {prefix:?} from {start:?}");
        }
        let order: Vec<(Cf, u8)> = pending.into_changes().iter().map(|change| (change.cf, change.key[0])).collect();
        assert_eq!(order, [(Cf::Task, 0), (Cf::Task, 1), (Cf::Task, 2), (Cf::Value, 0), (Cf::Value, 1), (Cf::Value, 2)]);
    }
}
