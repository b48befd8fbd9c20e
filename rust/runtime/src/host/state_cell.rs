//! Holds the current state store. Readers clone it, and the apply thread replaces it after installing a snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use store::rocks::RocksState;

/// The current state store, shared with all readers. Only the apply thread replaces it.
pub struct StateCell {
    current: RwLock<(Arc<RocksState>, String)>,
    /// Directories that are receiving a snapshot or are waiting to be installed.
    coming: Mutex<BTreeSet<String>>,
    /// Names of the directories with damaged files that were set aside.
    kept_aside: Mutex<Vec<String>>,
}

impl StateCell {
    /// Creates the cell. `name` is the name of the store's directory.
    pub fn new(state: Arc<RocksState>, name: String) -> Self {
        Self { current: RwLock::new((state, name)), coming: Mutex::default(), kept_aside: Mutex::default() }
    }

    pub fn get(&self) -> Arc<RocksState> {
        self.current.read().0.clone()
    }

    /// Returns the name of the current store's directory.
    pub fn name(&self) -> String {
        self.current.read().1.clone()
    }

    pub fn kept_aside(&self) -> Vec<String> {
        self.kept_aside.lock().clone()
    }

    pub fn set_kept_aside(&self, names: Vec<String>) {
        *self.kept_aside.lock() = names;
    }

    /// Protects a directory from deletion before the log refers to it.
    pub fn expect(&self, name: String) {
        self.coming.lock().insert(name);
    }

    /// Removes the protection added by [`StateCell::expect`].
    pub fn forget(&self, name: &str) {
        self.coming.lock().remove(name);
    }

    /// Returns the names of the directories that must not be deleted.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.coming.lock().iter().cloned().collect();
        names.push(self.current.read().1.clone());
        names
    }

    /// Replaces the store. Returns the previous store and its name. That store stays open until its last reader drops it.
    pub fn replace(&self, state: Arc<RocksState>, name: String) -> (Arc<RocksState>, String) {
        self.coming.lock().remove(&name);
        std::mem::replace(&mut *self.current.write(), (state, name))
    }
}
