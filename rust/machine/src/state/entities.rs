//! Rows that clients and tasks share and that can still change: in memory as they are stored, each kind on a table.
//!
//! What always holds: memory and store change together, by [`StateContext::set_entity`] alone; what is to happen to a row by
//! itself stands in `due` from the moment the row says so, and the leader proposes it then ([`codec::command::ExpiredShared`]).
//! A new kind is one line in the list below, a row in `codec`, and an implementation of [`Entity`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::command::ExpiredShared;
use codec::row::{
    self, AdmissionBacklogRow, BlobRow, BlobUsageRow, BudgetRow, Cf, DependentsRow, DirectRow, LeaseRow, LockRow, NegotiationRow,
    QuotaRow, ReadError, SharedKind, SignalRow, StateRead, key, row_hash,
};
use codec::{Message, Refusal};

use crate::core::apply_context::{Step, refuse};
use crate::core::limits::NAME_BYTES_MAX;
use crate::core::load::LoadError;
use crate::core::state_context::StateContext;

/// A row that is in memory while it exists.
pub(crate) trait Entity: Message + Default + Clone + PartialEq {
    /// Cluster time at which [`ApplyContext::expire_entity`] is to act on it; `None` for never.
    fn due_us(&self) -> Option<u64> {
        None
    }

    /// Whom the row concerns: [`StateContext::entities_of_party`] finds it by each.
    fn parties(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }
}

pub(crate) fn check_tenant(tenant: &str) -> Step {
    if tenant.is_empty() || tenant.len() > NAME_BYTES_MAX {
        return refuse(Refusal::Invalid, "/tenant", format!("must have 1 to {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// The name on its table of what a client calls `name`, in the `field` of its request.
pub(crate) fn entity_name(tenant: &str, field: &str, name: &str) -> Step<Vec<u8>> {
    check_tenant(tenant)?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return refuse(Refusal::Invalid, field, format!("must have 1 to {NAME_BYTES_MAX} bytes and no control characters"));
    }
    Ok(key::tenant_scoped(tenant, name))
}

/// Rows of one kind by name, each with the hash of what is stored.
type Table<R> = BTreeMap<Vec<u8>, (Arc<R>, u128)>;
/// What a command made of them; `None` deletes.
type TableEdits<R> = BTreeMap<Vec<u8>, Option<(Arc<R>, u128)>>;

/// Where rows of a type lie.
pub(crate) trait TableEntity: Entity {
    const KIND: SharedKind;
    fn table(shared: &EntityTables) -> &Table<Self>;
    fn edits(edits: &EntityEdits) -> &TableEdits<Self>;
    fn edits_mut(edits: &mut EntityEdits) -> &mut TableEdits<Self>;
}

macro_rules! entity_tables {
    ($($field:ident: $row:ty = $kind:ident,)*) => {
        /// All tables.
        #[derive(Debug, Default, PartialEq)]
        pub(crate) struct EntityTables {
            $(pub(crate) $field: Table<$row>,)*
            index: Index,
        }

        /// What a command made of them: of most, nothing.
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
            /// Takes over what a command changed.
            pub(crate) fn merge(&mut self, edits: EntityEdits) {
                let Some(edits) = edits.0 else { return };
                $(if !edits.$field.is_empty() {
                    merge(&mut self.$field, &mut self.index, SharedKind::$kind, edits.$field);
                })*
            }

            /// # Errors
            /// If a row cannot be read.
            pub(crate) fn load(rows: &dyn StateRead) -> Result<Self, LoadError> {
                let mut shared = Self::default();
                $(merge(&mut shared.$field, &mut shared.index, SharedKind::$kind, stored(rows, SharedKind::$kind)?);)*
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
    direct: DirectRow = Direct,
    blobs: BlobRow = Blob,
    blob_usage: BlobUsageRow = BlobUsage,
}

/// How rows are found other than by name.
#[derive(Debug, Default, PartialEq)]
struct Index {
    /// (cluster time, kind, name) of what falls due by itself.
    due: BTreeSet<(u64, SharedKind, Vec<u8>)>,
    /// (kind, party, name).
    parties: BTreeSet<(SharedKind, Vec<u8>, Vec<u8>)>,
}

fn merge<R: Entity>(table: &mut Table<R>, index: &mut Index, kind: SharedKind, edits: TableEdits<R>) {
    for (name, after) in edits {
        let before = match &after {
            Some(kept) => table.insert(name.clone(), kept.clone()),
            None => table.remove(&name),
        };
        let (before, after) = (before.map(|(row, _)| row), after.map(|(row, _)| row));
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
    /// Rows that are due, earliest first.
    pub(crate) fn due(&self, cluster_us: u64, limit: usize) -> Vec<ExpiredShared> {
        let due = self.index.due.iter().take_while(|(at, ..)| *at <= cluster_us).take(limit);
        due.map(|(_, kind, name)| ExpiredShared { kind: u32::from(*kind as u8), name: name.clone() }).collect()
    }

    pub(crate) fn next_due(&self) -> Option<u64> {
        self.index.due.first().map(|(at, ..)| *at)
    }
}

impl StateContext<'_> {
    /// A row as it stands at this point of the command. `name` is its key without the kind.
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

    /// Writes a row, or deletes it.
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

    /// Whether an entity's time has come.
    pub(crate) fn is_due<R: TableEntity>(&self, name: &[u8]) -> bool {
        self.entity::<R>(name).and_then(|row| row.due_us()).is_some_and(|at| at <= self.cluster_us)
    }

    /// Whether there are rows of a kind, or the command had to do with one.
    pub(super) fn has_entities<R: TableEntity>(&self) -> bool {
        !(R::table(&self.machine.entities).is_empty() && R::edits(&self.entities).is_empty())
    }

    /// Names, with this beginning, of the rows that concern a party at this point of the command.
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

    /// How many rows of a kind there are, those that the command adds or deletes included.
    pub(crate) fn count_entities<R: TableEntity>(&self) -> usize {
        let table = R::table(&self.machine.entities);
        let edits = R::edits(&self.entities);
        let added = edits.iter().filter(|(name, row)| row.is_some() && !table.contains_key(*name)).count();
        let deleted = edits.iter().filter(|(name, row)| row.is_none() && table.contains_key(*name)).count();
        table.len() + added - deleted
    }

    /// Stores a row that is not in memory; see [`SharedKind`] for its name.
    pub(crate) fn write_unlisted(&mut self, kind: SharedKind, name: &[u8], value: Option<Vec<u8>>) -> Result<(), ReadError> {
        let row_key = key::shared(kind, name);
        let old = self.view.get(Cf::Key, &row_key)?.map(|stored| row_hash(Cf::Key, &row_key, &stored));
        self.write(Cf::Key, row_key, value, old);
        Ok(())
    }
}
