//! Lets a person see which tasks a command changes, and then apply it only if that is still so.
//!
//! Such a command is executed as usual, and is then rejected unless it carries the mark of its consequences. The rejection lists
//! the consequences and their mark, and like every rejection it changes nothing. A preview is therefore the command with an empty
//! mark, and cannot disagree with the action.

use codec::command::Body;
use codec::row::Status;
use codec::{Outcome, Refusal, TaskId};
use xxhash_rust::xxh3::Xxh3;

use crate::admission::claims::{Claimant, standing};
use crate::core::apply_context::{ApplyContext, ApplyResult, Stop};
use crate::core::task_edits::TaskEdit;
use crate::tasks::reopen::is_graph;
use crate::tasks::task::{parent_of, status_of};

const CANCELLED: &str = "cancelled";

impl ApplyContext<'_> {
    /// Rejects the command, which has just been executed, unless its consequences have the mark `shown`.
    pub(super) fn compare_with_preview(&mut self, body: &Body, shown: &str) -> ApplyResult {
        let mut hasher = Xxh3::new();
        hasher.update(&self.subject_version(body)?.to_be_bytes());
        let consequences = self.consequences();
        for (id, change) in &consequences {
            hasher.update(&id.0);
            hasher.update(change.as_bytes());
        }
        let mark = format!("{:016x}", hasher.digest());
        if mark == shown {
            return Ok(());
        }
        let (task_ids, names) = consequences.into_iter().map(|(id, change)| (id.to_vec(), change.to_owned())).unzip();
        let rejection = Outcome::refused_for(Refusal::PreconditionFailed, "/preview", "preview_outdated", &[&mark]);
        Err(Stop::Refused(Box::new(Outcome { task_ids, names, ..rejection })))
    }

    /// Returns a number that changes whenever the steps that a preview lists may have become others.
    fn subject_version(&mut self, body: &Body) -> ApplyResult<u64> {
        Ok(match body {
            Body::Retry(retry) => {
                let (id, _) = self.named_task(&retry.task_id)?;
                self.tasks.get(&id).and_then(|edit| edit.before.as_ref()).map_or(0, |before| before.revision)
            }
            // A task can be forked while it runs, and the steps that it adds leave the earlier ones as they are.
            Body::Fork(fork) => self.named_task(&fork.task_id)?.1.steps.as_ref().map_or(0, |steps| steps.generation.into()),
            _ => 0,
        })
    }

    /// Returns the existing tasks that the command restarts, stops or displaces. The children of a cancelled task are left out,
    /// because they come and go while a person reads the preview.
    fn consequences(&self) -> Vec<(TaskId, &'static str)> {
        let change_of = |id: TaskId| self.change_of(id, self.tasks.get(&id)?);
        let is_implied = |edit: &TaskEdit| parent_of(&edit.row).and_then(change_of) == Some(CANCELLED);
        let listed = self.tasks.iter().filter(|(_, edit)| !is_implied(edit));
        listed.filter_map(|(id, edit)| Some((*id, self.change_of(*id, edit)?))).collect()
    }

    fn change_of(&self, id: TaskId, edit: &TaskEdit) -> Option<&'static str> {
        let before = edit.before.as_ref().filter(|_| edit.is_changed(self.state.revision))?.status;
        let (row, now) = (&edit.row, status_of(&edit.row));
        let is_settled = |status: Status| status.ended() || status == Status::Parked;
        let had_claims = self.machine.tasks.get(&id).and_then(|task| task.claims()).is_some_and(Claimant::is_held);
        match now {
            _ if before.ended() && now.ended() => None,
            Status::Failed | Status::Skipped => Some(now.name()),
            Status::Cancelled => Some(CANCELLED),
            _ if row.is_being_cancelled() => Some(CANCELLED),
            _ if self.graph.started_anew.contains(&id) => Some("starts_anew"),
            _ if is_settled(before) && !is_settled(now) && is_graph(row) => Some("reopened"),
            _ if is_settled(before) && !is_settled(now) => Some("continues"),
            _ if before.held() && !now.held() => Some("interrupted"),
            _ if had_claims && !standing(id, row).as_ref().is_some_and(Claimant::is_held) => Some("loses_claims"),
            _ => None,
        }
    }
}
