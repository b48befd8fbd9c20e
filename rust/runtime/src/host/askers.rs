//! Tracks the tasks that have asked a person a question, so that the inbox does not have to scan all tasks.
//!
//! The set can still contain a running task whose question has been answered. Readers check the task's row.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use machine::{LiveTask, Machine, Signal};
use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Sets {
    /// Each task's tenant and creation time.
    places: BTreeMap<TaskId, (String, u64)>,
    ordered: BTreeSet<(String, u64, TaskId)>,
}

impl Sets {
    fn update(&mut self, id: TaskId, task: Option<&LiveTask>) {
        match task.filter(|task| task.asks_person()) {
            Some(_) if self.places.contains_key(&id) => {}
            Some(task) => {
                let row = task.row();
                self.ordered.insert((row.tenant.clone(), row.created_wall_us, id));
                self.places.insert(id, (row.tenant, row.created_wall_us));
            }
            None => {
                if let Some((tenant, created_us)) = self.places.remove(&id) {
                    self.ordered.remove(&(tenant, created_us, id));
                }
            }
        }
    }
}

/// The apply thread writes the set and any thread can read it.
#[derive(Debug, Default)]
pub struct Askers(Mutex<Sets>);

impl Askers {
    pub fn load(&self, machine: &Machine) {
        let mut sets = Sets::default();
        machine.tasks().filter(|(_, task)| task.asks_person()).for_each(|(id, task)| sets.update(id, Some(task)));
        *self.0.lock() = sets;
    }

    pub fn observe(&self, signals: &[Signal], machine: &Machine) {
        let mut sets = self.0.lock();
        for signal in signals {
            if let Signal::Asked { task } | Signal::Status { task, .. } = signal {
                sets.update(*task, machine.task(*task));
            }
        }
    }

    /// Returns up to `limit` of a tenant's tasks as (creation time, id), oldest first, starting at `from`.
    pub fn page(&self, tenant: &str, from: (u64, TaskId), limit: usize) -> Vec<(u64, TaskId)> {
        let sets = self.0.lock();
        let found = sets.ordered.range((tenant.to_owned(), from.0, from.1)..).take_while(|(of, ..)| of == tenant);
        found.take(limit).map(|(_, created_us, id)| (*created_us, *id)).collect()
    }
}
