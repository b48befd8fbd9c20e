//! An index of the claims, concurrency keys and quotas that live tasks hold, and of their parent tasks.
//!
//! The index is derived from task rows and is not stored. [`Machine::replace_task`] maintains it and also rebuilds it after a
//! restart.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::{HeldBack, OrderedRun, Status, TaskRow, key};

use crate::admission::start_limits::concurrency_of;
use crate::core::apply_context::ApplyContext;
use crate::core::machine::Machine;
use crate::tasks::gang::{GangKey, GangMembers, gang_of};
use crate::tasks::task::{parent_of, status_of};

/// A summary of the shared resources that a task holds, and the id of its parent. This is enough to work out which other tasks it
/// blocks, and is cached so that the task's row need not be decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub(super) parent: Option<TaskId>,
    pub(super) claims: ClaimTenure,
    /// The task's concurrency key, prefixed with its tenant.
    pub(super) key: Option<Vec<u8>>,
    pub(super) keeps_key: bool,
    /// True if the task counts toward the limit of its concurrency key, either because it is running or because it keeps the key
    /// while suspended.
    pub(super) occupies_key: bool,
    /// True if the task keeps its resource claims or concurrency key while suspended, or has given up its agent slot to wait for
    /// a lock. Deadlock searches start from such tasks.
    is_keeper: bool,
    /// The tenant-prefixed name of the quota whose capacity the task has reserved while it waits for an agent.
    queued_on_quota: Option<Vec<u8>>,
    pub(crate) run: Option<OrderedRun>,
    /// True if the task waits only for the earlier runs of its schedule.
    pub(super) awaits_turn: bool,
    gang: Option<Box<GangKey>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClaimTenure {
    #[default]
    None,
    /// The task holds its claims because it is queued or running.
    Admitted,
    /// The task holds its claims only because it keeps them while suspended.
    Kept,
}

impl Tenure {
    /// Builds the summary of the resources that a task holds from its row. Returns `None` in the usual case of a task that has no
    /// parent and holds nothing.
    pub(crate) fn of(row: &TaskRow) -> Option<Box<Self>> {
        let status = status_of(row);
        let holding = row.holding.as_deref();
        let (keeps_claims, keeps_key) = holding.map_or((false, false), |holding| (holding.claims, holding.key));
        let key = concurrency_of(row).map(|(key, _)| key);
        let is_queued = status == Status::Ready && row.held_back == HeldBack::Not as i32;
        let tenure = Self {
            parent: parent_of(row),
            claims: match (row.admitted && row.has_claims(), keeps_claims) {
                (true, _) => ClaimTenure::Admitted,
                (false, true) => ClaimTenure::Kept,
                (false, false) => ClaimTenure::None,
            },
            occupies_key: key.is_some() && (keeps_key || status.held()),
            key,
            keeps_key,
            run: row.run.clone(),
            gang: gang_of(row).map(Box::new),
            awaits_turn: row.run.is_some() && status == Status::Blocked && row.open_dependencies == 0,
            is_keeper: keeps_claims || keeps_key || holding.is_some_and(|holding| holding.wanted_lock.is_some()),
            queued_on_quota: (is_queued && !row.quota.is_empty()).then(|| key::tenant_scoped(&row.tenant, &row.quota)),
        };
        (tenure != Self::default()).then(|| Box::new(tenure))
    }
}

/// Maps the name of a concurrency key or quota to the tasks that use it. Names without tasks have no entry.
pub(super) type TasksByName = BTreeMap<Vec<u8>, BTreeSet<TaskId>>;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct HoldIndex {
    pub(super) keepers: BTreeSet<TaskId>,
    pub(super) key_occupants: TasksByName,
    pub(super) key_keepers: TasksByName,
    pub(super) queued_on_quota: TasksByName,
    /// The live tasks and stopping attempts of all scheduled runs.
    pub(super) runs: BTreeSet<(OrderedRun, TaskId)>,
    pub(crate) gang_members: GangMembers,
}

impl HoldIndex {
    pub(crate) fn update(&mut self, id: TaskId, before: Option<&Tenure>, after: Option<&Tenure>) {
        if before != after {
            before.into_iter().for_each(|tenure| self.set(id, tenure, false));
            after.into_iter().for_each(|tenure| self.set(id, tenure, true));
        }
    }

    pub(super) fn set_run(&mut self, run: Option<OrderedRun>, id: TaskId, present: bool) {
        let Some(run) = run else { return };
        let _ = if present { self.runs.insert((run, id)) } else { self.runs.remove(&(run, id)) };
    }

    fn set(&mut self, id: TaskId, tenure: &Tenure, present: bool) {
        self.set_run(tenure.run.clone(), id, present);
        if let Some(member) = tenure.gang.clone().map(|gang| (*gang, tenure.parent, id)) {
            let _ = if present { self.gang_members.insert(member) } else { self.gang_members.remove(&member) };
        }
        if tenure.is_keeper && present {
            self.keepers.insert(id);
        } else if tenure.is_keeper {
            self.keepers.remove(&id);
        }
        let entries = [
            (&mut self.key_occupants, tenure.key.as_ref().filter(|_| tenure.occupies_key)),
            (&mut self.key_keepers, tenure.key.as_ref().filter(|_| tenure.keeps_key)),
            (&mut self.queued_on_quota, tenure.queued_on_quota.as_ref()),
        ];
        for (sets, name) in entries {
            let Some(name) = name else { continue };
            let tasks = sets.entry(name.clone()).or_default();
            if present {
                tasks.insert(id);
            } else if tasks.remove(&id) && tasks.is_empty() {
                sets.remove(name);
            }
        }
    }
}

/// Looks up the shared resources that a task holds and the id of its parent (see [`Tenure`]). During a command, lookups include
/// the command's uncommitted changes.
pub(crate) trait Tenures {
    fn tenure(&self, id: TaskId) -> Option<Cow<'_, Tenure>>;

    fn parent(&self, id: TaskId) -> Option<TaskId> {
        self.tenure(id)?.parent
    }

    /// Iterates over a task's ancestors, starting with its parent.
    fn ancestors(&self, id: TaskId) -> impl Iterator<Item = TaskId> {
        std::iter::successors(self.parent(id), |above| self.parent(*above))
    }

    fn descends_from(&self, id: TaskId, ancestor: TaskId) -> bool {
        self.ancestors(id).any(|above| above == ancestor)
    }

    /// Returns whether either task is a descendant of the other.
    fn are_in_line(&self, one: TaskId, other: TaskId) -> bool {
        self.descends_from(one, other) || self.descends_from(other, one)
    }

    fn claim_tenure(&self, id: TaskId) -> ClaimTenure {
        self.tenure(id).map_or(ClaimTenure::None, |tenure| tenure.claims)
    }
}

impl Machine {
    /// Returns the topmost unfinished ancestor of a task, or `None` if the task has no parent.
    pub fn root_of(&self, id: TaskId) -> Option<TaskId> {
        self.ancestors(id).last()
    }
}

impl Tenures for Machine {
    fn tenure(&self, id: TaskId) -> Option<Cow<'_, Tenure>> {
        self.tasks.get(&id)?.tenure().map(Cow::Borrowed)
    }
}

impl Tenures for ApplyContext<'_> {
    fn tenure(&self, id: TaskId) -> Option<Cow<'_, Tenure>> {
        match self.tasks.get(&id) {
            Some(edit) => Tenure::of(&edit.row).map(|tenure| Cow::Owned(*tenure)),
            None => self.machine.tenure(id),
        }
    }

    fn parent(&self, id: TaskId) -> Option<TaskId> {
        match self.tasks.get(&id) {
            Some(edit) => parent_of(&edit.row),
            None => self.machine.parent(id),
        }
    }
}
