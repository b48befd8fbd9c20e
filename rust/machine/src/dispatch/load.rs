//! Rebuilds the in-memory state from the stored rows, at startup and after installing a snapshot.

use std::sync::Arc;

use codec::TaskId;
use codec::document::DocumentKind;
use codec::row::{
    self, AgentRow, Cf, DocumentRow, MemberRow, MetaRow, ProposerOutcomes, ProposerRow, StateRead, Status, TaskRow, row_hash,
};

use crate::admission::start_limits;
use crate::agents::agent::{AgentState, used_by};
use crate::cluster::document::is_kept_in_memory;
use crate::cluster::membership::Member;
use crate::core::load_error::LoadError;
use crate::core::machine::Machine;
use crate::core::proposer::Proposer;
use crate::core::version::MACHINE_VERSION;
use crate::state::entities::EntityTables;
use crate::tasks::task::{LiveTask, decode_row, status_of};

/// All task rows are scanned if there are at most this many ended tasks per live task. Otherwise live tasks are found through the
/// indexes.
const SWEEP_RATIO: u64 = 4;
const SWEEP_ENDED_MIN: u64 = 100_000;

/// The strategy for finding live tasks among the stored rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadPath {
    /// Use the strategy that reads less data.
    Cheapest,
    /// Scan every task row, including those of ended tasks.
    Sweep,
    /// Look up live tasks through the indexes. See [`row::each_live_task`].
    Index,
}

impl Machine {
    /// Rebuilds the in-memory state from the stored rows of live tasks, agents, members and proposers. Rows of ended tasks are
    /// scanned only if there are few of them.
    ///
    /// # Errors
    /// Fails if the rows cannot be read, or are inconsistent with each other or with the stored counters.
    pub fn load(rows: &dyn StateRead) -> Result<Self, LoadError> {
        Self::load_by(rows, LoadPath::Cheapest)
    }

    /// Like [`Machine::load`], but with an explicit strategy for finding live tasks. Every strategy gives the same machine.
    ///
    /// # Errors
    /// Fails in the same cases as [`Machine::load`].
    pub fn load_by(rows: &dyn StateRead, path: LoadPath) -> Result<Self, LoadError> {
        load(rows, path)
    }
}

fn load(rows: &dyn StateRead, path: LoadPath) -> Result<Machine, LoadError> {
    let value = rows.get(Cf::Meta, &[])?.ok_or(LoadError::Empty)?;
    let mut meta: MetaRow = decoded(Cf::Meta, &value)?;
    if meta.machine_version > MACHINE_VERSION {
        return Err(LoadError::Newer { found: meta.machine_version, known: MACHINE_VERSION });
    }
    meta.tasks_by_status.resize(Status::ALL.len(), 0);
    let mut machine = Machine::empty(meta);
    each(rows, Cf::Member, |key, value| {
        let row: MemberRow = decoded(Cf::Member, value)?;
        machine.members.insert(text(Cf::Member, key)?, Member { row, hash: row_hash(Cf::Member, key, value) });
        Ok(())
    })?;
    machine.update_drain_due();
    each(rows, Cf::Agent, |key, value| {
        let row: AgentRow = decoded(Cf::Agent, value)?;
        let used = vec![0; row.resources.len()];
        machine.tally.count_agent(&row, 1);
        let state =
            AgentState { row: Arc::new(row), hash: row_hash(Cf::Agent, key, value), used, held: Default::default(), ahead: None };
        machine.agents.insert(text(Cf::Agent, key)?.into(), state);
        Ok(())
    })?;
    load_documents(rows, &mut machine)?;
    count_keys(rows, &mut machine)?;
    machine.live_ranges = row::live_ranges(rows)?;
    machine.entities = EntityTables::load(rows, &mut machine.tally)?;
    each(rows, Cf::Proposer, |key, value| load_proposer(&mut machine, key, value))?;
    let ended: u64 = counts(&machine).filter(|(status, _)| status.ended()).map(|(_, count)| count).sum();
    let live: u64 = counts(&machine).filter(|(status, _)| !status.ended()).map(|(_, count)| count).sum();
    let few_ended = ended <= live.saturating_mul(SWEEP_RATIO).max(SWEEP_ENDED_MIN);
    match path {
        LoadPath::Index => look_up_tasks(rows, &mut machine)?,
        LoadPath::Cheapest if !few_ended => look_up_tasks(rows, &mut machine)?,
        LoadPath::Cheapest | LoadPath::Sweep => sweep_tasks(rows, &mut machine)?,
    }
    count_agents(&mut machine)?;
    machine.load_stopping()?;
    machine.load_lost_claims();
    check(&machine)?;
    Ok(machine)
}

fn decoded<M: codec::Message + Default>(cf: Cf, value: &[u8]) -> Result<M, LoadError> {
    row::decode(value).map_err(|error| LoadError::Row { family: cf.name(), error })
}

fn text(cf: Cf, key: &[u8]) -> Result<String, LoadError> {
    String::from_utf8(key.to_vec())
        .map_err(|_| LoadError::Contradiction(format!("a key in column family {} is not valid UTF-8", cf.name())))
}

/// Visits every row of a column family, stopping at the first error.
fn each(rows: &dyn StateRead, cf: Cf, mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), LoadError>) -> Result<(), LoadError> {
    let mut result = Ok(());
    rows.scan(cf, &[], &[], &mut |key, value| {
        result = visit(key, value);
        result.is_ok()
    })?;
    result
}

fn counts(machine: &Machine) -> impl Iterator<Item = (Status, u64)> + '_ {
    Status::ALL.into_iter().zip(machine.meta.tasks_by_status.iter().copied())
}

fn load_documents(rows: &dyn StateRead, machine: &mut Machine) -> Result<(), LoadError> {
    for kind in DocumentKind::ALL {
        let prefix = row::key::documents(kind);
        let mut result = Ok(());
        rows.scan(Cf::Key, &prefix, &prefix, &mut |key, value| {
            machine.tally.count_row(key, 1);
            if is_kept_in_memory(kind) {
                result = load_document(machine, kind, key, value);
            }
            result.is_ok()
        })?;
        result?;
    }
    Ok(())
}

fn count_keys(rows: &dyn StateRead, machine: &mut Machine) -> Result<(), LoadError> {
    let mut result = Ok(());
    // The rows that start with 0 belong to no tenant.
    rows.scan(Cf::Key, &[], &[1], &mut |key, value| {
        let Some((tenant, name)) = row::key::scoped_name(key) else { return true };
        result = decoded(Cf::Key, value)
            .map(|row| *machine.key_bytes.entry(tenant.to_owned()).or_default() += crate::state::key::size_of_key(name, &row));
        result.is_ok()
    })?;
    result
}

fn load_document(machine: &mut Machine, kind: DocumentKind, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
    let row: DocumentRow = decoded(Cf::Key, value)?;
    let malformed =
        |problem: &str| LoadError::Contradiction(format!("a stored {} document is malformed: {problem}", kind.name()));
    let (_, name) = row::key::document_name(key).ok_or_else(|| malformed("its key"))?;
    machine.documents.set(kind, name, Some(&row.value)).map_err(|problem| malformed(&problem))
}

fn load_proposer(machine: &mut Machine, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
    let number = |bytes: Option<&[u8]>| bytes.and_then(|b| b.try_into().ok()).map(u64::from_be_bytes);
    let wrong = || LoadError::Contradiction("a stored session row has a malformed key or no matching session".into());
    let id = number(key.get(..8)).ok_or_else(wrong)?;
    let hash = row_hash(Cf::Proposer, key, value);
    if key.len() == 8 {
        let row: ProposerRow = decoded(Cf::Proposer, value)?;
        machine.proposers.insert(id, Proposer { row, hash, ..Proposer::default() });
        return Ok(());
    }
    let index = number(key.get(8..)).ok_or_else(wrong)?;
    let saved: ProposerOutcomes = decoded(Cf::Proposer, value)?;
    let proposer = machine.proposers.get_mut(id).ok_or_else(wrong)?;
    let highest = saved.sequences.iter().max().copied().ok_or_else(wrong)?;
    proposer.entries.insert((highest, index), hash);
    if mutant::active("dedup-not-in-snapshot") {
        return Ok(());
    }
    let resolved_below = proposer.row.resolved_below;
    let saved = saved.sequences.into_iter().zip(saved.outcomes.iter().map(|outcome| codec::row::encode(outcome).into()));
    proposer.outcomes.extend(saved.filter(|(sequence, _)| *sequence >= resolved_below));
    Ok(())
}

fn sweep_tasks(rows: &dyn StateRead, machine: &mut Machine) -> Result<(), LoadError> {
    each(rows, Cf::Task, |key, value| {
        let row = decoded(Cf::Task, value)?;
        insert(machine, key, value, &row)
    })
}

fn look_up_tasks(rows: &dyn StateRead, machine: &mut Machine) -> Result<(), LoadError> {
    let mut result = Ok(());
    row::each_live_task(rows, &mut |id, value| {
        if result.is_ok() {
            result = decoded(Cf::Task, value).and_then(|row| insert(machine, &id.0, value, &row));
        }
    })?;
    result
}

fn insert(machine: &mut Machine, key: &[u8], value: &[u8], row: &TaskRow) -> Result<(), LoadError> {
    if Status::try_from(row.status).is_err() {
        return Err(LoadError::Contradiction(format!("a task has the unknown status {}", row.status)));
    }
    let status = status_of(row);
    if status.ended() {
        return Ok(());
    }
    let id = TaskId::from_slice(key).map_err(|error| LoadError::Row { family: Cf::Task.name(), error })?;
    let mut agent = None;
    if status.held() {
        let holder = machine.agents.get_key_value(row.assigned_agent_id.as_str()).map(|(id, _)| id.clone());
        let Some(holder) = holder else {
            return Err(LoadError::Contradiction(format!(
                "task {id} is assigned to agent {:?}, which does not exist",
                row.assigned_agent_id
            )));
        };
        if let Some(state) = machine.agents.get_mut(&holder) {
            state.held.insert(id);
        }
        agent = Some(holder);
        if let Some((key, _)) = start_limits::concurrency_of(row) {
            start_limits::count(&mut machine.running, key, 1);
        }
    }
    if !row.ahead_agent_id.is_empty() {
        let Some(state) = machine.agents.get_mut(row.ahead_agent_id.as_str()).filter(|state| state.ahead.is_none()) else {
            return Err(LoadError::Contradiction(format!(
                "task {id} is prefetched by agent {:?}, which does not exist or has already prefetched another task",
                row.ahead_agent_id
            )));
        };
        state.ahead = Some(id);
    }
    let task = LiveTask::new(id, row, value.into(), row_hash(Cf::Task, key, value), agent);
    machine.link_task(id, row, Some(&task));
    machine.replace_task(id, Some(task));
    Ok(())
}

fn count_agents(machine: &mut Machine) -> Result<(), LoadError> {
    for (id, agent) in &mut machine.agents {
        let mut held = Vec::with_capacity(agent.held.len());
        for task in agent.held.iter().filter_map(|task| machine.tasks.get(task)) {
            held.push(decode_row(task.value()).map_err(|error| LoadError::Row { family: Cf::Task.name(), error })?);
        }
        agent.used = used_by(&agent.row.resources, held.iter())
            .ok_or_else(|| LoadError::Contradiction(format!("the tasks of agent {id} need more resources than the agent has")))?;
    }
    Ok(())
}

fn check(machine: &Machine) -> Result<(), LoadError> {
    let mut found = [0u64; Status::ALL.len()];
    machine.tasks.values().for_each(|task| found[task.status() as usize] += 1);
    for (status, expected) in counts(machine).filter(|(status, _)| !status.ended()) {
        let found = found[status as usize];
        if found != expected {
            return Err(LoadError::Contradiction(format!(
                "{found} tasks have the status {}, but the stored counter says {expected}",
                status.name()
            )));
        }
    }
    Ok(())
}
