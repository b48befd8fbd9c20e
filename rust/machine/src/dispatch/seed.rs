//! Turns a state restored from a backup into the initial state of a new cluster.
//!
//! The same rows and initial configuration produce the same changes on every node. Nothing from the old cluster can be mistaken
//! for part of the new one: its members, proposers, registrations and attempts all end, and no revision, agent_epoch or attempt is
//! reused.

use codec::log::{Bootstrap, ConfState};
use codec::row::{self, AgentStatus, Cf, Change, EventKind, MemberRow, StateRead, row_hash};

use crate::core::apply_context::{ApplyContext, ApplyResult, Stop};
use crate::core::batch::Batch;
use crate::core::effects::Effects;
use crate::core::load_error::LoadError;
use crate::core::machine::Machine;
use crate::core::state_context::Counters;
use crate::core::view::View;

/// Raft index of a restored cluster's initial state. It is above 0, so a node that joins later must fetch a snapshot instead of
/// relying on the log alone.
pub const SEED_INDEX: u64 = 1;
pub const SEED_TERM: u64 = 1;
/// Number of revisions to skip on restore if the clock cannot be used, in case the old cluster is still running and using them. This is the equivalent of
/// etcd's `--bump-revision`.
const SEED_REVISION_GAP: u64 = 1_000_000_000;

/// Returns the first revision of a cluster that is restored from a backup of this revision. Locks use revisions as their fences,
/// so it follows the clock, in case that the same backup has been restored before. No cluster uses revisions that quickly.
pub fn seed_revision(backup_revision: u64, bootstrap: &Bootstrap) -> u64 {
    let by_clock = if starts_on_hold(bootstrap) { bootstrap.wall_us / 10 } else { 0 };
    if by_clock > backup_revision { by_clock } else { backup_revision + SEED_REVISION_GAP }
}

fn starts_on_hold(bootstrap: &Bootstrap) -> bool {
    bootstrap.machine_version >= codec::SAFE_DEFAULTS_VERSION
}

impl Machine {
    /// Returns the changes that turn restored rows into the state of the cluster described by `bootstrap`, at ([`SEED_INDEX`],
    /// [`SEED_TERM`]).
    ///
    /// All attempts are revoked without counting as failures, so their tasks become ready with a higher epoch. Pending
    /// cancellations complete. Agents are marked as lost until they register again. The members are replaced by those in
    /// `bootstrap`, which are assumed to have all blobs, and all proposers are deleted. Cluster time continues from its restored
    /// value.
    ///
    /// # Errors
    /// Fails if the rows cannot be read or are inconsistent.
    pub fn seed_rows(rows: &dyn StateRead, bootstrap: &Bootstrap) -> Result<Vec<Change>, LoadError> {
        let mut machine = Self::load(rows)?;
        let mut batch = Batch::default();
        let backup_wall_us = machine.meta.wall_us;
        let first_revision = seed_revision(machine.meta.revision, bootstrap);
        if starts_on_hold(bootstrap) {
            // The version gets a revision of its own, because rows that changed at that revision count as older.
            machine.meta.revision += 1;
            machine.commit_counters(&Counters { machine_version: bootstrap.machine_version, ..Counters::default() });
        }
        machine.meta.revision = first_revision;
        machine.meta.restored_revision = machine.meta.revision;
        machine.meta.wall_us = machine.meta.wall_us.max(bootstrap.wall_us);
        let mut voters: Vec<u64> = bootstrap.members.iter().map(|m| m.raft_id).collect();
        voters.sort_unstable();
        let context = ApplyContext::new(&machine, View::new(rows, &batch.pending), Default::default(), 0);
        let effects = begin_anew(context, bootstrap, &voters, backup_wall_us).map_err(|stop| match stop {
            Stop::Read(error) => LoadError::Read(error),
            Stop::Refused(outcome) => LoadError::Contradiction(outcome.detail),
            Stop::Invariant(reason) => LoadError::Contradiction(reason),
        })?;
        machine.commit(&mut batch, effects);
        machine.end_entry(&mut batch, rows, false)?;
        for cf in [Cf::Proposer, Cf::Member] {
            rows.scan(cf, &[], &[], &mut |key, value| {
                machine.hash.remove(row_hash(cf, key, value));
                batch.set(cf, key.to_vec(), None);
                true
            })?;
        }
        for member in &bootstrap.members {
            let row = MemberRow { raft_id: member.raft_id, address: member.address.clone(), ..MemberRow::default() };
            let (key, value) = (member.node_id.as_bytes().to_vec(), row::encode(&row));
            machine.hash.add(row_hash(Cf::Member, &key, &value));
            batch.set(Cf::Member, key, Some(value));
        }
        machine.meta.configuration = Some(ConfState { voters, ..ConfState::default() });
        machine.meta.cluster_id = bootstrap.cluster_id;
        machine.applied(SEED_INDEX, SEED_TERM);
        Ok(machine.end(batch).0)
    }
}

fn begin_anew(mut context: ApplyContext<'_>, bootstrap: &Bootstrap, voters: &[u64], backup_wall_us: u64) -> ApplyResult<Effects> {
    let machine = context.machine;
    if starts_on_hold(bootstrap) {
        context.begin_hold(backup_wall_us)?;
    }
    context.state.restore_blobs(voters);
    for (id, agent) in machine.agents() {
        context.revoke_all_attempts(id, "restored")?;
        context.end_stopping_on(id)?;
        if matches!(agent.status(), AgentStatus::Up | AgentStatus::Draining) {
            context.agents.set_status(&mut context.state, id, AgentStatus::Lost, EventKind::AgentLost);
        }
    }
    context.cascade()?;
    context.admit()?;
    context.wake_next_runs()?;
    context.release_held_items()?;
    context.count_references(None)?;
    context.finish()
}
