//! Entities: mutable rows that clients and tasks share, such as leases, locks and budgets. Each kind has an in-memory table.
//!
//! Memory and the store always change together, and only through [`StateContext::set_entity`]. A row that has a timer is entered
//! in the `due` index, and the leader proposes it when it expires (see [`codec::command::ExpiredShared`]). To add a kind of
//! entity, add a line to the list below, define its row in `codec`, and implement [`Entity`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::command::ExpiredShared;
use codec::row::{
    self, AdmissionBacklogRow, AwaitedStopRow, BlobRow, BlobUsageRow, BudgetRow, Cf, ConversationUsageRow, DependentsRow,
    DirectRow, LeaseRow, LockRow, LostClaimsRow, MapRow, NegotiationRow, PendingCancelRow, QuotaRow, ReadError, SharedKind,
    SignalRow, StateRead, StoppingRow, key, row_hash,
};
use codec::{Message, Refusal};

use crate::cluster::shares::Tally;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::NAME_BYTES_MAX;
use crate::core::load_error::LoadError;
use crate::core::state_context::StateContext;

/// A kind of row that is kept in memory for as long as it exists.
pub(crate) trait Entity: Message + Default + Clone + PartialEq {
    /// Returns the cluster time at which [`ApplyContext::expire_entity`] should handle the row, or `None` if it has no timer.
    fn due_us(&self) -> Option<u64> {
        None
    }

    /// Returns the secondary keys, such as lock owners, by which [`StateContext::entities_of_party`] can find the row.
    fn parties(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Returns the number of bytes that this row adds to the total size of ended tasks, which the retention settings limit.
    fn ended_bytes(&self) -> u64 {
        0
    }
}

pub(crate) fn check_tenant(tenant: &str) -> ApplyResult {
    if tenant.is_empty() || tenant.len() > NAME_BYTES_MAX {
        return refuse(Refusal::Invalid, "/tenant", format!("must have 1 to {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Validates a client-supplied name and returns its tenant-prefixed table key. `field` locates the name in the request.
pub(crate) fn entity_name(tenant: &str, field: &str, name: &str) -> ApplyResult<Vec<u8>> {
    check_tenant(tenant)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return refuse(Refusal::Invalid, field, format!("must have 1 to {NAME_BYTES_MAX} bytes and no control characters"));
    }
    Ok(key::tenant_scoped(tenant, name))
}

/// The rows of one kind by name, each with the hash of its stored form.
type Table<R> = BTreeMap<Vec<u8>, (Arc<R>, u128)>;
/// A command's uncommitted changes to one table. `None` marks a deleted row.
type TableEdits<R> = BTreeMap<Vec<u8>, Option<(Arc<R>, u128)>>;

/// Associates an entity type with its table.
pub(crate) trait TableEntity: Entity {
    const KIND: SharedKind;
    fn table(shared: &EntityTables) -> &Table<Self>;
    fn edits(edits: &EntityEdits) -> &TableEdits<Self>;
    fn edits_mut(edits: &mut EntityEdits) -> &mut TableEdits<Self>;
}

macro_rules! entity_tables {
    ($($field:ident: $row:ty = $kind:ident,)*) => {
        /// The in-memory tables of all kinds of entities.
        #[derive(Debug, Default, PartialEq)]
        pub(crate) struct EntityTables {
            $(pub(crate) $field: Table<$row>,)*
            index: Index,
        }

        /// A command's uncommitted changes to the entity tables. Allocated lazily, because most commands make none.
        #[derive(Default)]
        pub(crate) struct EntityEdits(Option<Box<Edits>>);

        #[derive(Default)]
        struct Edits {
            $($field: TableEdits<$row>,)*
        }

        $(impl TableEntity for $row {
            const KIND: SharedKind = SharedKind::$kind;

            fn table(shared: &EntityTables) -> &Table<Self> {
                &shared.$field
            }

            fn edits(edits: &EntityEdits) -> &TableEdits<Self> {
                static NONE: TableEdits<$row> = BTreeMap::new();
                edits.0.as_ref().map_or(&NONE, |edits| &edits.$field)
            }

            fn edits_mut(edits: &mut EntityEdits) -> &mut TableEdits<Self> {
                &mut edits.0.get_or_insert_default().$field
            }
        })*

        impl EntityTables {
            /// Commits a command's changes to the tables.
            pub(crate) fn merge(&mut self, edits: EntityEdits) {
                let Some(edits) = edits.0 else { return };
                $(if !edits.$field.is_empty() {
                    merge(&mut self.$field, &mut self.index, SharedKind::$kind, edits.$field);
                })*
            }

            /// Loads all entities from the store and counts them in `tally`.
            ///
            /// # Errors
            /// Fails if a row cannot be read.
            pub(crate) fn load(rows: &dyn StateRead, tally: &mut Tally) -> Result<Self, LoadError> {
                let mut shared = Self::default();
                $(merge(&mut shared.$field, &mut shared.index, SharedKind::$kind, stored(rows, SharedKind::$kind)?);)*
                $(shared.$field.keys().for_each(|name| tally.count_name(SharedKind::$kind as u8, name, 1));)*
                for (name, _) in shared.budgets.iter().filter(|(_, (row, _))| row.is_automatic) {
                    tally.count_automatic_budget(name, 1);
                }
                Ok(shared)
            }
        }
    };
}

entity_tables! {
    leases: LeaseRow = Lease,
    locks: LockRow = Lock,
    budgets: BudgetRow = Budget,
    quotas: QuotaRow = Quota,
    signals: SignalRow = Signal,
    negotiations: NegotiationRow = Negotiation,
    backlogs: AdmissionBacklogRow = AdmissionBacklog,
    dependents: DependentsRow = Dependents,
    pending_cancels: PendingCancelRow = PendingCancel,
    stopping: StoppingRow = Stopping,
    lost_claims: LostClaimsRow = LostClaims,
    maps: MapRow = Map,
    awaited_stops: AwaitedStopRow = AwaitedStop,
    direct: DirectRow = Direct,
    blobs: BlobRow = Blob,
    blob_usage: BlobUsageRow = BlobUsage,
    conversation_usage: ConversationUsageRow = ConversationUsage,
}

/// Secondary indexes over all entities.
#[derive(Debug, Default, PartialEq)]
struct Index {
    /// The entities that have a timer, as (due cluster time, kind, name).
    due: BTreeSet<(u64, SharedKind, Vec<u8>)>,
    /// Finds entities by a secondary key, such as a lock's owner. Each entry is (kind, secondary key, entity name). See
    /// [`Entity::parties`].
    parties: BTreeSet<(SharedKind, Vec<u8>, Vec<u8>)>,
    /// The sum of [`Entity::ended_bytes`] over all entities.
    ended_bytes: u64,
}

fn merge<R: Entity>(table: &mut Table<R>, index: &mut Index, kind: SharedKind, edits: TableEdits<R>) {
    for (name, after) in edits {
        let before = match &after {
            Some(kept) => table.insert(name.clone(), kept.clone()),
            None => table.remove(&name),
        };
        let (before, after) = (before.map(|(row, _)| row), after.map(|(row, _)| row));
        index.ended_bytes += after.as_ref().map_or(0, |row| row.ended_bytes());
        index.ended_bytes -= before.as_ref().map_or(0, |row| row.ended_bytes());
        let parties = |row: &Option<Arc<R>>| row.as_ref().map(|row| row.parties()).unwrap_or_default();
        let (were, are) = (parties(&before), parties(&after));
        if were != are {
            were.into_iter().for_each(|party| {
                index.parties.remove(&(kind, party, name.clone()));
            });
            index.parties.extend(are.into_iter().map(|party| (kind, party, name.clone())));
        }
        let (was, is) = (before.and_then(|row| row.due_us()), after.and_then(|row| row.due_us()));
        if was != is {
            if let Some(at) = was {
                index.due.remove(&(at, kind, name.clone()));
            }
            if let Some(at) = is {
                index.due.insert((at, kind, name));
            }
        }
    }
}

fn stored<R: Entity>(rows: &dyn StateRead, kind: SharedKind) -> Result<TableEdits<R>, LoadError> {
    let prefix = key::all_shared(kind);
    let mut found = TableEdits::new();
    let mut fault = None;
    rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, value| match row::decode::<R>(value) {
        Ok(row) => {
            found.insert(row_key[prefix.len()..].to_vec(), Some((Arc::new(row), row_hash(Cf::Key, row_key, value))));
            true
        }
        Err(error) => {
            fault = Some(LoadError::Row { family: Cf::Key.name(), error });
            false
        }
    })?;
    fault.map_or(Ok(found), Err)
}

impl EntityTables {
    /// Returns up to `limit` entities whose timers have expired, earliest first.
    pub(crate) fn due(&self, cluster_us: u64, limit: usize) -> Vec<ExpiredShared> {
        let due = self.index.due.iter().take_while(|(at, ..)| *at <= cluster_us).take(limit);
        due.map(|(_, kind, name)| ExpiredShared { kind: u32::from(*kind as u8), name: name.clone() }).collect()
    }

    /// Returns the total size of the blobs that only ended tasks refer to.
    pub(crate) fn ended_bytes(&self) -> u64 {
        self.index.ended_bytes
    }

    pub(crate) fn next_due(&self) -> Option<u64> {
        self.index.due.first().map(|(at, ..)| *at)
    }
}

impl StateContext<'_> {
    /// Returns an entity, including changes made by the current command. `name` is its row key without the kind prefix.
    pub(crate) fn entity<R: TableEntity>(&self, name: &[u8]) -> Option<Arc<R>> {
        match R::edits(&self.entities).get(name) {
            Some(edit) => edit.as_ref().map(|(row, _)| row.clone()),
            None => R::table(&self.machine.entities).get(name).map(|(row, _)| row.clone()),
        }
    }

    pub(crate) fn upsert<R: TableEntity>(&mut self, name: Vec<u8>, row: R) {
        self.set_entity(name, Some(row));
    }

    pub(crate) fn delete<R: TableEntity>(&mut self, name: Vec<u8>) {
        self.set_entity::<R>(name, None);
    }

    /// Writes an entity, or deletes it if `row` is `None`.
    pub(crate) fn set_entity<R: TableEntity>(&mut self, name: Vec<u8>, row: Option<R>) {
        let old = match R::edits(&self.entities).get(&name) {
            Some(edit) => edit.as_ref().map(|(_, hash)| *hash),
            None => R::table(&self.machine.entities).get(&name).map(|(_, hash)| *hash),
        };
        if row.is_none() && old.is_none() {
            return;
        }
        let hash = self.write(Cf::Key, key::shared(R::KIND, &name), row.as_ref().map(row::encode), old);
        R::edits_mut(&mut self.entities).insert(name, row.map(|row| (Arc::new(row), hash)));
    }

    /// Returns whether an entity's timer has expired.
    pub(crate) fn is_due<R: TableEntity>(&self, name: &[u8]) -> bool {
        self.entity::<R>(name).and_then(|row| row.due_us()).is_some_and(|at| at <= self.cluster_us)
    }

    /// Returns whether any entity of this kind exists or has been changed by the current command.
    pub(crate) fn has_entities<R: TableEntity>(&self) -> bool {
        !(R::table(&self.machine.entities).is_empty() && R::edits(&self.entities).is_empty())
    }

    /// Returns the names that start with `prefix`, including changes made by the current command.
    pub(crate) fn entity_names<R: TableEntity>(&self, prefix: &[u8]) -> BTreeSet<Vec<u8>> {
        let has_prefix = |name: &&Vec<u8>| name.starts_with(prefix);
        let stored = R::table(&self.machine.entities).range(prefix.to_vec()..).map(|(name, _)| name).take_while(has_prefix);
        let edited = R::edits(&self.entities).range(prefix.to_vec()..).map(|(name, _)| name).take_while(has_prefix);
        stored.chain(edited).filter(|name| self.entity::<R>(name).is_some()).cloned().collect()
    }

    /// Returns the names of the entities that have the secondary key `party`, such as all locks of one owner. Only names that
    /// start with `prefix` are returned. The current command's changes are included.
    pub(crate) fn entities_of_party<R: TableEntity>(&self, party: &[u8], prefix: &[u8]) -> BTreeSet<Vec<u8>> {
        if !self.has_entities::<R>() {
            return BTreeSet::new();
        }
        let from = (R::KIND, party.to_vec(), prefix.to_vec());
        let stored = self.machine.entities.index.parties.range(from..).map(|(kind, of, name)| (*kind, of.as_slice(), name));
        let stored = stored.take_while(|(kind, of, name)| *kind == R::KIND && *of == party && name.starts_with(prefix));
        let edits = R::edits(&self.entities);
        let mut names: BTreeSet<_> = stored.map(|(.., name)| name).filter(|name| !edits.contains_key(*name)).cloned().collect();
        for (name, row) in edits.iter().filter(|(name, _)| name.starts_with(prefix)) {
            if row.as_ref().is_some_and(|(row, _)| row.parties().iter().any(|of| of == party)) {
                names.insert(name.clone());
            }
        }
        names
    }

    /// Returns whether any entity of this kind had the secondary key `party` (see [`Entity::parties`]) when the command started.
    pub(crate) fn has_party<R: TableEntity>(&self, party: &[u8]) -> bool {
        let first = || self.machine.entities.index.parties.range((R::KIND, party.to_vec(), Vec::new())..).next();
        self.has_entities::<R>() && first().is_some_and(|(kind, of, _)| *kind == R::KIND && of == party)
    }

    /// Returns the number of entities of this kind, including changes made by the current command.
    pub(crate) fn count_entities<R: TableEntity>(&self) -> usize {
        let table = R::table(&self.machine.entities);
        let edits = R::edits(&self.entities);
        let added = edits.iter().filter(|(name, row)| row.is_some() && !table.contains_key(*name)).count();
        let deleted = edits.iter().filter(|(name, row)| row.is_none() && table.contains_key(*name)).count();
        table.len() + added - deleted
    }

    /// Writes or deletes a shared row that is not kept in memory. See [`SharedKind`] for the format of `name`.
    pub(crate) fn write_unlisted(&mut self, kind: SharedKind, name: &[u8], value: Option<Vec<u8>>) -> Result<(), ReadError> {
        let row_key = key::shared(kind, name);
        let old = self.view.get(Cf::Key, &row_key)?.map(|stored| row_hash(Cf::Key, &row_key, &stored));
        self.write(Cf::Key, row_key, value, old);
        Ok(())
    }
}
