//! A restored state becomes the first state of a new cluster.
//!
//! What always holds: the same rows and the same first configuration give the same changes on every
//! node; nothing of the old cluster can be taken for something of the new one: its members, sessions,
//! registrations and attempts are over, and no revision, agent_epoch or attempt is used twice.

use codec::log::{Bootstrap, ConfState};
use codec::row::{self, AgentStatus, Cf, Change, EventKind, MemberRow, StateRead, row_hash};

use crate::core::apply_context::{ApplyContext, Step, Stop};
use crate::core::batch::Batch;
use crate::core::effects::Effects;
use crate::core::load::LoadError;
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;
use crate::core::view::View;

/// Raft position of the first state: not 0, so that a member that joins later cannot be brought up by
/// the log alone.
pub const SEED_INDEX: u64 = 1;
pub const SEED_TERM: u64 = 1;
/// Revisions that the old cluster may go on to use while the new one lives are passed over, as etcd
/// does on restore (`--bump-revision`).
pub const SEED_REVISION_GAP: u64 = 1_000_000_000;

impl Machine {
    /// What to change in restored rows so that they are the state of `bootstrap`'s cluster at
    /// ([`SEED_INDEX`], [`SEED_TERM`]).
    ///
    /// The attempts of all agents are revoked (epoch + 1, ready again, counted toward nothing), a
    /// cancellation under way ends, the agents are lost until they register again, members are those
    /// of `bootstrap`, and have all blobs, sessions are gone. Cluster time goes on where it was.
    ///
    /// # Errors
    /// If the rows cannot be read or contradict each other.
    pub fn seed_rows(rows: &dyn StateRead, bootstrap: &Bootstrap) -> Result<Vec<Change>, LoadError> {
        let mut machine = Self::load(rows)?;
        let mut batch = Batch::default();
        machine.meta.revision += SEED_REVISION_GAP;
        machine.meta.wall_us = machine.meta.wall_us.max(bootstrap.wall_us);
        let mut voters: Vec<u64> = bootstrap.members.iter().map(|m| m.raft_id).collect();
        voters.sort_unstable();
        let state = StateContext::new(&machine, View::new(rows, &batch.pending), Default::default());
        let effects = begin_anew(ApplyContext::new(state, 0), &voters).map_err(|stop| match stop {
            Stop::Read(error) => LoadError::Read(error),
            Stop::Refused(outcome) => LoadError::Contradiction(outcome.detail),
            Stop::Invariant(reason) => LoadError::Contradiction(reason),
        })?;
        machine.commit(&mut batch, effects);
        for cf in [Cf::Session, Cf::Member] {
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

fn begin_anew(mut context: ApplyContext<'_>, voters: &[u64]) -> Step<Effects> {
    let machine = context.machine;
    context.state.restore_blobs(voters);
    for (id, agent) in machine.agents() {
        context.revoke_all_attempts(id, "restored")?;
        if matches!(agent.status(), AgentStatus::Up | AgentStatus::Draining) {
            context.set_agent_status(id, AgentStatus::Lost, EventKind::AgentLost);
        }
    }
    context.cascade()?;
    context.admit()?;
    context.count_references(None)?;
    context.finish()
}
