//! What a command may read and change besides tasks and agents: rows, entities, documents, members and records of conflicts.
//!
//! What always holds: a command on shared state gets this part alone, so it cannot touch a task; nothing here reaches the
//! machine or the store before [`crate::core::apply_context::ApplyContext::finish`] has checked the whole command.

use std::collections::{BTreeMap, BTreeSet};

use codec::Outcome;
use codec::command::SkipTime;
use codec::row::{Cf, Change, Event, EventKind, EventRowBuilder, MemberRow, Status, row_hash};

use crate::Signal;
use crate::admission::conflict_record::ConflictEdits;
use crate::blobs::references::ReferringRows;
use crate::cluster::document::Documents;
use crate::core::apply_context::Step;
use crate::core::hash::HashSum;
use crate::core::limits::SKIP_MS_MAX;
use crate::core::machine::Machine;
use crate::core::view::View;
use crate::state::entities::EntityEdits;
use crate::state::lease::DeletedKeys;

/// Counters of the meta row that a command moves.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) idempotency_rows: i64,
    pub(super) ended_bytes: i64,
    pub(super) submitted: u64,
    pub(super) forgotten: u64,
    pub(super) by_status: [i64; Status::ALL.len()],
    pub(crate) events_first_revision: Option<u64>,
    pub(crate) documents: i64,
    pub(crate) audits: i64,
    /// What the machine's version is raised to; 0 leaves it.
    pub(super) machine_version: u32,
    /// What cluster time moves forward by.
    pub(super) skipped_us: u64,
}

pub(crate) struct StateContext<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) view: View<'a>,
    pub(crate) revision: u64,
    pub(crate) cluster_us: u64,
    pub(crate) wall_us: u64,
    pub(super) changes: Vec<Change>,
    /// What the changes add to the state hash.
    pub(super) hash: HashSum,
    /// The hashes of what [`StateContext::replace`] has written, by column family and key.
    replaced: BTreeMap<(u8, Vec<u8>), Option<u128>>,
    pub(crate) events: EventRowBuilder,
    pub(crate) signals: Vec<Signal>,
    pub(crate) counters: Counters,
    pub(crate) entities: EntityEdits,
    /// `None`: the member has left, and its row goes.
    pub(crate) members: BTreeMap<String, Option<MemberRow>>,
    /// The operator's documents in memory, if the command changes them.
    pub(crate) documents: Option<Documents>,
    pub(crate) conflicts: ConflictEdits,
    pub(crate) forgotten_audits: BTreeSet<Vec<u8>>,
    /// What tasks may wait for and the command has freed, see [`crate::admission::queue`].
    pub(crate) freed: BTreeSet<Vec<u8>>,
    pub(crate) deleted_keys: DeletedKeys,
    pub(crate) referring: ReferringRows,
}

impl<'a> StateContext<'a> {
    /// With the memory of the command before, see [`crate::Batch::lend`].
    pub(crate) fn new(machine: &'a Machine, view: View<'a>, (changes, signals): (Vec<Change>, Vec<Signal>)) -> Self {
        Self {
            machine,
            view,
            revision: machine.revision(),
            cluster_us: machine.cluster_us(),
            wall_us: machine.wall_us(),
            changes,
            hash: HashSum::default(),
            replaced: BTreeMap::new(),
            events: EventRowBuilder::default(),
            signals,
            counters: Counters::default(),
            entities: EntityEdits::default(),
            members: BTreeMap::new(),
            documents: None,
            conflicts: ConflictEdits::default(),
            forgotten_audits: BTreeSet::new(),
            freed: BTreeSet::new(),
            deleted_keys: DeletedKeys::default(),
            referring: ReferringRows::new(),
        }
    }

    /// Sets or deletes a row. `old` is the hash of the one that it replaces, if there is one; the new one's is returned.
    pub(crate) fn write(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>, old: Option<u128>) -> u128 {
        self.note_references(cf, &key, value.as_deref(), old.is_some());
        old.into_iter().for_each(|hash| self.hash.remove(hash));
        let hash = value.as_ref().filter(|_| cf.hashed()).map_or(0, |value| row_hash(cf, &key, value));
        self.hash.add(hash);
        self.view.wrote(cf, &key, value.as_ref());
        self.changes.push(Change { cf, key, value });
        hash
    }

    /// [`StateContext::write`] where the hash of what is stored is not known.
    pub(crate) fn replace(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>) -> Step {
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

    /// What the command has written so far, in order.
    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// A row that this command may have written a moment ago.
    pub(crate) fn written_or_stored(&self, cf: Cf, key: &[u8]) -> Step<Option<Vec<u8>>> {
        match self.changes.iter().rev().find(|change| change.cf == cf && change.key == key) {
            Some(change) => Ok(change.value.clone()),
            None => Ok(self.view.get(cf, key)?),
        }
    }

    /// The leader's clock follows the applied state, and then finds what has become due.
    pub(super) fn skip_time(&mut self, command: &SkipTime) -> Outcome {
        self.counters.skipped_us = command.skip_ms.min(SKIP_MS_MAX) * 1_000;
        Outcome::accepted(self.revision)
    }

    /// An event about something of a tenant's.
    pub(crate) fn push_event_of(&mut self, kind: EventKind, tenant: &str, id: Vec<u8>) {
        self.events.push(&Event { kind: kind as i32, id, tenant: tenant.to_owned(), ..Event::default() });
    }

    /// An event about anything but a task.
    pub(crate) fn push_event(&mut self, kind: EventKind, id: Vec<u8>) {
        self.events.push(&Event { kind: kind as i32, id, ..Event::default() });
    }
}
