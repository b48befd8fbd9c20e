//! Adds turns to a session, decides what happens when it is busy, and keeps its record of turns up to date.

use codec::command::{Submit, Turn, WhenBusy};
use codec::row::{OrderedRun, Status};
use codec::{Refusal, TaskId};

use super::rows::Name;
use crate::core::apply_context::{ApplyContext, ApplyResult, refuse_for};
use crate::state::entities::entity_name;
use crate::tasks::reopen::is_graph;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    /// Makes the submitted task `id` the newest turn of its session. Returns the `OrderedRun` that gives the turn its place in
    /// the session's order.
    pub(crate) fn add_turn(&mut self, command: &Submit, turn: &Turn, id: TaskId) -> ApplyResult<OrderedRun> {
        entity_name(&command.tenant, "/session", &turn.session)?;
        check_turn(command)?;
        let name = Name { tenant: &command.tenant, id: &turn.session };
        let schedule = name.row_key();
        let edit = self.state.edit_conversation(name)?;
        if std::mem::replace(&mut edit.has_new_turn, true) {
            return refuse_for(Refusal::Invalid, "/session", "two_turns", &[]);
        }
        let is_new = edit.row().is_none();
        let row = self.state.use_conversation(name, "/session")?;
        if is_new {
            row.title.clone_from(&turn.title);
        }
        row.newest_turn = id.to_vec();
        row.newest_has_returned = false;
        row.newest_is_outdated = false;
        row.turns += 1;
        self.apply_when_busy(&schedule, turn.when_busy())?;
        Ok(OrderedRun { schedule, turn: self.state.revision })
    }

    fn apply_when_busy(&mut self, row_key: &[u8], policy: WhenBusy) -> ApplyResult {
        if policy == WhenBusy::Queue {
            return Ok(());
        }
        let machine = self.machine;
        let Some(oldest) = self.oldest_turn(row_key)? else { return Ok(()) };
        // Only the oldest unfinished turn can have started.
        let has_started = self.task(oldest)?.attempts > 0;
        match policy {
            WhenBusy::Reject => refuse_for(Refusal::Conversation, "/session", "session_busy", &[&oldest]),
            WhenBusy::Interrupt if has_started => self.cancel_run(oldest),
            WhenBusy::Replace => {
                machine.roots_of_runs(row_key).filter(|id| !(has_started && *id == oldest)).try_for_each(|id| self.cancel_run(id))
            }
            WhenBusy::Queue | WhenBusy::Interrupt => Ok(()),
        }
    }

    pub(super) fn oldest_turn(&mut self, row_key: &[u8]) -> ApplyResult<Option<TaskId>> {
        for id in self.machine.roots_of_runs(row_key) {
            // Skip tasks without a session. `roots_of_runs` also returns clones of a turn's descendants, which are not turns.
            if self.is_live(id) && self.task(id)?.session().is_some() {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Rejects the retry of an ended turn if its session is being deleted, has a newer turn or a client's update, or has already
    /// received this turn's result. The session may then differ from what the turn's recorded steps have read.
    ///
    /// A received result does not prevent the retry if the turn was only waiting for its children after its function had
    /// returned, because that function does not run again.
    pub(crate) fn check_turn_for_retry(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(session) = row.session() else { return Ok(()) };
        let conversation = state.conversation(Name { tenant: &row.tenant, id: session })?;
        let would_run_again = conversation.newest_has_returned && !is_graph(row) && !mutant::active("returned-turn-retried");
        match () {
            () if conversation.is_deleting => refuse_for(Refusal::Conversation, "", "session_deleting", &[]),
            () if conversation.newest_turn != id.0 => refuse_for(Refusal::Conversation, "", "turn_superseded", &[&id]),
            () if would_run_again => refuse_for(Refusal::Conversation, "", "turn_returned", &[&id]),
            () if conversation.newest_is_outdated && !conversation.newest_has_returned => {
                refuse_for(Refusal::Conversation, "", "turn_superseded", &[&id])
            }
            () => Ok(()),
        }
    }

    /// Updates each session whose turns the command has changed, and writes the rows of the sessions.
    #[inline]
    pub(crate) fn finish_conversations(&mut self) -> ApplyResult {
        for (id, edit) in self.tasks.iter() {
            let Some(session) = edit.row.session() else { continue };
            let (status, wall_us) = (status_of(&edit.row), self.state.wall_us);
            let (is_live, may_run) = (!status.ended(), !status.ended() && status != Status::Blocked);
            let is_released = may_run && edit.was_blocked();
            if is_live == edit.was_live() && !is_released {
                continue;
            }
            let row = self.state.conversation(Name { tenant: &edit.row.tenant, id: session })?;
            if is_live != edit.was_live() {
                row.unfinished_turns = row.unfinished_turns.saturating_add_signed(if is_live { 1 } else { -1 });
                row.used_wall_us = wall_us;
            }
            if may_run {
                row.current_turn = id.to_vec();
            }
        }
        self.state.write_conversations();
        Ok(())
    }
}

/// Rejects a turn that is a graph, has dependencies or belongs to a gang. Such a turn could deadlock by waiting for a later turn,
/// which cannot start until this one has ended.
fn check_turn(command: &Submit) -> ApplyResult {
    let spec = &command.tasks[0];
    let field = match () {
        () if spec.join.is_some() || spec.plans => "tasks",
        () if !spec.dependencies.is_empty() => "dependencies",
        () if spec.start.as_ref().is_some_and(|rules| rules.gang.is_some()) => "gang",
        () => return Ok(()),
    };
    refuse_for(Refusal::Invalid, &format!("/{field}"), "turn_field", &[&field])
}
