//! Keeps a restored cluster from repeating what the earlier cluster did after its backup (invariants.md: restore-repeats-nothing).
//!
//! The cluster is on hold until an operator replaces its [`Restore`] document. The rows of tasks learn of the restore only when
//! they are next used, so that a restore costs the same for any number of tasks.

use codec::command::{Body, PutDocument};
use codec::document::{DocumentKind, Restore};
use codec::row::TaskRow;
use codec::{Refusal, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult, Stop, refuse};
use crate::core::machine::Machine;

/// The least amount by which a restore raises the epochs.
const EPOCH_GAP: u32 = 1 << 20;
/// The start of the year 2020, in seconds.
const EPOCH_ORIGIN_S: u64 = 1_577_836_800;

/// Returns whether a command only keeps the nodes running, or lets an operator sign in and release the cluster.
fn is_allowed_on_hold(body: &Body) -> bool {
    match body {
        Body::PutDocument(put) => matches!(put.kind(), DocumentKind::Token | DocumentKind::Access | DocumentKind::Restore),
        Body::DeleteDocument(delete) => delete.kind() == DocumentKind::Token,
        Body::AddMember(_) | Body::RemoveMember(_) | Body::ReplaceMember(_) | Body::AdmitMember(_) => true,
        Body::SettleMember(_) | Body::SwapVoter(_) | Body::FenceMember(_) | Body::DrainNode(_) | Body::ReportBlob(_) => true,
        Body::Audit(_) | Body::RaiseVersion(_) | Body::HashCheck(_) | Body::ClockAdvance(_) => true,
        _ => false,
    }
}

impl Machine {
    /// Returns whether the cluster waits for an operator to confirm its restore.
    pub fn is_held(&self) -> bool {
        self.documents.restore().is_held
    }

    /// Returns whether the earlier cluster may have done this task's work after the backup.
    pub(crate) fn may_have_run_before_restore(&self, row: &TaskRow) -> bool {
        let restore = self.documents.restore();
        row.submit_revision < restore.doubted_below_revision || (1..=restore.doubted_until_wall_us).contains(&row.due_wall_us)
    }
}

impl ApplyContext<'_> {
    /// Puts the cluster on hold. `backup_wall_us` is the time of the restored state.
    pub(crate) fn begin_hold(&mut self, backup_wall_us: u64) -> ApplyResult {
        let earlier = self.machine.documents.restore();
        // The floor follows the clock, so that it also rises if one backup is restored twice.
        let seconds = (self.state.wall_us / 1_000_000).saturating_sub(EPOCH_ORIGIN_S);
        let by_clock = seconds + u64::from(EPOCH_GAP) * earlier.earlier_cluster_ids.len() as u64;
        let mut restore = Restore {
            is_held: true,
            backup_wall_us: if earlier.is_held { earlier.backup_wall_us } else { backup_wall_us },
            first_revision: self.state.revision,
            epoch_floor: u32::try_from(by_clock).unwrap_or(0).max(earlier.epoch_floor + EPOCH_GAP),
            ..earlier.clone()
        };
        restore.earlier_cluster_ids.push(format!("{:016x}", self.machine.meta().cluster_id));
        let value = serde_json::to_vec(&restore).map_err(|error| Stop::Invariant(error.to_string()))?;
        self.state.put_document(&PutDocument { kind: DocumentKind::Restore as i32, value, ..PutDocument::default() }).map(drop)
    }

    pub(crate) fn check_hold(&self, body: &Body) -> ApplyResult {
        if self.machine.is_held() && !is_allowed_on_hold(body) {
            return refuse(Refusal::RestoreUnconfirmed, "", "");
        }
        Ok(())
    }

    /// Raises a task's epoch above those of the earlier cluster, and returns whether it was lower. Call it before an attempt.
    pub(crate) fn raise_epoch_after_restore(&mut self, id: TaskId) -> ApplyResult<bool> {
        let floor = self.machine.documents.restore().epoch_floor;
        let row = self.task(id)?;
        let is_lower = row.epoch < floor;
        row.epoch = row.epoch.max(floor);
        Ok(is_lower)
    }

    /// Puts all effects in doubt if the earlier cluster may have made them. Call it before the task gets an attempt or children.
    pub(crate) fn doubt_restored_task(&mut self, id: TaskId) -> ApplyResult {
        let machine = self.machine;
        if machine.may_have_run_before_restore(self.task(id)?) {
            self.doubt_all_effects(id)?;
        }
        Ok(())
    }
}
