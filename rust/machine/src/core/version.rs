//! The machine's version: which behaviour of apply all nodes have, so that two releases can run side by side.
//!
//! What always holds: a command does the same on every node that applies it, and again in every replay; so where a release does
//! something else for a command that there was before, it asks for the version that all members had when it was applied.

use codec::Outcome;
use codec::command::RaiseVersion;

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::state_context::StateContext;

/// The newest version that this release can apply; a new cluster begins with it.
pub const MACHINE_VERSION: u32 = 6;
/// From this version on, what a key was before it was written or deleted is kept for a while.
pub(crate) const KEY_HISTORY_VERSION: u32 = 2;
/// From this version on a schedule keeps why its last due time submitted nothing, and may be put back to an earlier due time.
pub(crate) const SCHEDULE_ERROR_VERSION: u32 = 5;
/// From this version on, lost attempts count in a row, whichever agents were lost; a process has its agent id alone; and late
/// reports are passed over.
const ATTEMPTS_VERSION: u32 = 5;
/// From this version on tasks have steps, values have blobs, a graph that has ended can be retried, and quotas count the use of a minute.
pub(crate) const STEPS_VERSION: u32 = 6;

impl ApplyContext<'_> {
    pub(crate) fn bounds_attempts(&self) -> bool {
        self.machine.meta().machine_version >= ATTEMPTS_VERSION
    }
}

impl StateContext<'_> {
    pub(crate) fn knows_steps(&self) -> bool {
        self.machine.meta().machine_version >= STEPS_VERSION
    }

    /// The node has stopped before it applies a version that it does not know.
    pub(super) fn raise_version(&mut self, command: &RaiseVersion) -> Step<Outcome> {
        self.counters.machine_version = command.machine_version;
        Ok(Outcome::accepted(self.revision))
    }
}
