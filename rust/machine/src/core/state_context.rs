//! The state that a command can read and change apart from tasks and agents, such as keys, locks, budgets, settings and members.
//!
//! Commands that work only on this state receive only this context, so they cannot touch a task. No change reaches memory or the
//! store until [`crate::core::apply_context::ApplyContext::finish`] has checked the whole command.

use std::collections::{BTreeMap, BTreeSet};

use codec::Outcome;
use codec::command::SkipTime;
use codec::row::{Cf, Change, Event, EventKind, EventRowBuilder, MemberRow, Status, row_hash};

use crate::Signal;
use crate::admission::budget_split::SplitEdits;
use crate::admission::conflict_record::ConflictEdits;
use crate::blobs::references::ReferringRows;
use crate::cluster::document::Documents;
use crate::cluster::shares::Tally;
use crate::conversations::rows::ConversationEdits;
use crate::core::apply_context::ApplyResult;
use crate::core::hash::HashSum;
use crate::core::limits::SKIP_MS_MAX;
use crate::core::machine::Machine;
use crate::core::task_kind::RecentKinds;
use crate::core::values::ValueEdits;
use crate::core::view::View;
use crate::reuse::index::EntryEdits;
use crate::state::entities::EntityEdits;
use crate::state::lease::DeletedKeys;

/// The changes that a command makes to the counters in the meta row.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) idempotency_rows: i64,
    pub(crate) ended_bytes: i64,
    pub(crate) submitted: u64,
    pub(crate) forgotten: u64,
    pub(crate) by_status: [i64; Status::ALL.len()],
    pub(crate) events_first_revision: Option<u64>,
    pub(crate) documents: i64,
    pub(crate) audits: i64,
    /// The changes to [`Machine::key_bytes`], which is derived from the keys instead of being stored.
    pub(crate) key_bytes: std::collections::BTreeMap<String, i64>,
    /// The new machine version, or 0 to leave it unchanged.
    pub(crate) machine_version: u32,
    /// Number of microseconds by which to advance cluster time.
    pub(crate) skipped_us: u64,
}

pub(crate) struct StateContext<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) view: View<'a>,
    pub(crate) revision: u64,
    pub(crate) cluster_us: u64,
    /// The time that is recorded. It never moves back, because indexes rely on that.
    pub(crate) wall_us: u64,
    /// The time with which deadlines and start times are compared. It is earlier after a wrong clock has been corrected.
    pub(crate) leader_wall_us: u64,
    /// The log entry's random seed, which is the only source of randomness.
    pub(crate) seed: u64,
    pub(super) values: ValueEdits,
    pub(super) changes: Vec<Change>,
    /// The net effect of the command's changes on the state hash.
    pub(crate) hash: HashSum,
    /// The hashes of the rows that [`StateContext::replace`] has written, by column family and key.
    replaced: BTreeMap<(u8, Vec<u8>), Option<u128>>,
    pub(crate) events: EventRowBuilder,
    pub(crate) signals: Vec<Signal>,
    pub(crate) kinds: RecentKinds,
    pub(crate) counters: Counters,
    pub(crate) entities: EntityEdits,
    /// The member rows that the command changed. `None` means that the member was removed.
    pub(crate) members: BTreeMap<String, Option<MemberRow>>,
    /// A modified copy of the in-memory configuration documents, if the command changes any.
    pub(crate) documents: Option<Documents>,
    pub(crate) conflicts: ConflictEdits,
    pub(crate) conversations: ConversationEdits,
    pub(crate) splits: SplitEdits,
    pub(crate) forgotten_audits: BTreeSet<Vec<u8>>,
    /// Keys of the resources, such as budgets and quotas, that the command has freed. The tasks waiting for them are checked
    /// again at the end of the command. See [`crate::admission::queue`].
    pub(crate) freed: BTreeSet<Vec<u8>>,
    pub(crate) deleted_keys: DeletedKeys,
    pub(crate) referring: ReferringRows,
    /// The command's changes to the per-tenant row counts.
    pub(crate) tally: Tally,
    /// The internal budgets that enforce `max_cost` and that the command has created or changed, by task.
    pub(crate) cost_limits: BTreeMap<codec::TaskId, std::sync::Arc<codec::row::BudgetRow>>,
    pub(crate) reuse_entries: EntryEdits,
    pub(super) written_bytes: usize,
}

impl<'a> StateContext<'a> {
    /// Creates the context for a command, reusing the empty containers in `buffers`.
    #[inline]
    pub(crate) fn new(
        machine: &'a Machine,
        view: View<'a>,
        seed: u64,
        buffers: (Vec<Change>, EventRowBuilder, Vec<Signal>, RecentKinds),
    ) -> Self {
        let (changes, events, signals, kinds) = buffers;
        Self {
            machine,
            view,
            revision: machine.revision(),
            cluster_us: machine.cluster_us(),
            wall_us: machine.wall_us(),
            leader_wall_us: machine.corrected_wall_us.unwrap_or(machine.wall_us()),
            seed,
            values: ValueEdits::new(),
            changes,
            hash: HashSum::default(),
            replaced: BTreeMap::new(),
            events,
            signals,
            kinds,
            counters: Counters::default(),
            entities: EntityEdits::default(),
            members: BTreeMap::new(),
            documents: None,
            conflicts: ConflictEdits::default(),
            conversations: ConversationEdits::new(),
            splits: SplitEdits::new(),
            forgotten_audits: BTreeSet::new(),
            freed: BTreeSet::new(),
            deleted_keys: DeletedKeys::default(),
            referring: ReferringRows::new(),
            tally: Tally::default(),
            cost_limits: BTreeMap::new(),
            reuse_entries: EntryEdits::new(),
            written_bytes: 0,
        }
    }

    /// Sets or deletes a row and returns its new hash. `old` is the hash of the row being replaced, if there is one.
    pub(crate) fn write(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>, old: Option<u128>) -> u128 {
        self.note_references(cf, &key, value.as_deref(), old.is_some());
        if cf == Cf::Key && old.is_some() != value.is_some() {
            self.tally.count_row(&key, if value.is_some() { 1 } else { -1 });
        }
        self.written_bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        old.into_iter().for_each(|hash| self.hash.remove(hash));
        let hash = value.as_ref().filter(|_| cf.hashed()).map_or(0, |value| row_hash(cf, &key, value));
        self.hash.add(hash);
        self.view.wrote(cf, &key, value.as_ref());
        self.changes.push(Change { cf, key, value });
        hash
    }

    /// Like [`StateContext::write`], for callers that do not know the hash of the existing row.
    pub(crate) fn replace(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>) -> ApplyResult {
        let name = (cf as u8, key);
        let old = match self.replaced.get(&name) {
            Some(hash) if !self.view.reads_own_writes() => *hash,
            _ => self.view.get(cf, &name.1)?.map(|stored| row_hash(cf, &name.1, &stored)),
        };
        let is_there = value.is_some();
        let hash = self.write(cf, name.1.clone(), value, old);
        self.replaced.insert(name, is_there.then_some(hash));
        Ok(())
    }

    /// Returns the changes that the command has made so far, in order.
    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Reads a row, returning the value that this command wrote to it if there is one.
    pub(crate) fn written_or_stored(&self, cf: Cf, key: &[u8]) -> ApplyResult<Option<Vec<u8>>> {
        match self.changes.iter().rev().find(|change| change.cf == cf && change.key == key) {
            Some(change) => Ok(change.value.clone()),
            None => Ok(self.view.get(cf, key)?),
        }
    }

    /// Advances cluster time, for tests. The leader's clock follows this change, so timers that fall within the skipped period
    /// then fire.
    pub(crate) fn skip_time(&mut self, command: &SkipTime) -> Outcome {
        self.counters.skipped_us = command.skip_ms.min(SKIP_MS_MAX) * 1_000;
        Outcome::accepted(self.revision)
    }

    /// Emits an event about an object that belongs to a tenant.
    pub(crate) fn push_event_of(&mut self, kind: EventKind, tenant: &str, id: Vec<u8>) {
        self.events.push(&Event { kind: kind as i32, id, tenant: tenant.to_owned(), ..Event::default() });
    }

    /// Emits an event about an object that has no tenant, such as an agent or a node.
    pub(crate) fn push_event(&mut self, kind: EventKind, id: Vec<u8>) {
        self.events.push(&Event { kind: kind as i32, id, ..Event::default() });
    }
}
