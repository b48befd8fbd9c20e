//! The machine version, which selects the behaviour that all nodes use so that two releases can run side by side.
//!
//! A command must have the same effect on every node and in every replay. When a release changes the effect of an existing
//! command, the new behaviour must therefore depend on the machine version, which is raised only once all members support it.

use codec::Outcome;
use codec::command::RaiseVersion;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::machine::Machine;
use crate::core::state_context::StateContext;

/// The newest machine version that this release supports. A new cluster starts at it, if all its nodes support it.
pub const MACHINE_VERSION: u32 = 15;
/// First machine version that keeps the history of overwritten and deleted keys for a while.
pub(crate) const KEY_HISTORY_VERSION: u32 = 2;
/// First machine version in which a schedule records why it last failed to submit, and can move back to an earlier due time.
pub(crate) const SCHEDULE_ERROR_VERSION: u32 = 5;
/// First machine version with these rules for attempts: consecutive lost attempts are counted even if they were on the same
/// agent, only one process can use an agent id, and progress reports that arrive out of order are ignored.
const ATTEMPTS_VERSION: u32 = 5;
/// First machine version that records the steps of a task, stores large values as blobs, can retry a graph that has ended, and
/// counts each quota's usage per minute.
pub(crate) const STEPS_VERSION: u32 = 6;
/// First machine version that records a task's steps, sleeps, child tasks and questions in a single history, called the journal.
/// It also adds warnings on tasks.
const JOURNAL_VERSION: u32 = 7;
/// First machine version that gives each tenant its own share of the cluster's limits. This version also limits the memory that
/// one command may use, counts large stored values (blobs) toward the size limit on finished tasks, and accepts graphs that have
/// no tasks.
const SHARES_VERSION: u32 = 8;
/// First machine version that supports `max_cost`, makes cost estimates optional, records the cost of a task's earlier attempts,
/// and uses new wording for task errors.
const COST_LIMITS_VERSION: u32 = 9;
/// First machine version that writes few rows for a task: small values are stored inside the task's row, a log entry's events share
/// a row, and indexes hold groups of tasks.
pub const GROUPS_VERSION: u32 = 10;
/// First machine version in which a task's constraints hold in combination with each other. A retry reopens the dependents of a
/// task, stale reads discard checkpoints and plans, stopping attempts keep their claims, and scheduled runs execute in turn.
pub const CONSTRAINTS_VERSION: u32 = 11;
/// First machine version that remembers the effects of discarded work. It also adds sessions, automatic budgets, paused
/// schedules, an agent's defaults for a task type, the journals of other SDKs, and the person and outcome in audit records.
///
/// From this version on, any unfinished task can get a new priority, and a task that must run alone keeps looking for an idle
/// agent. Checkpoints and queued signals count toward the tenant's `max_bytes`.
const DOUBTS_VERSION: u32 = 12;
/// First machine version in which a retry or fork from a step marks the effects that it keeps, and puts those of dropped children
/// in doubt. It accepts warnings with a submit, gives automatic budgets a limit of their own and updates them in portions, and
/// holds turns back while sessions are too large. A stopped or retried call counts toward a task's unrecorded cost.
///
/// Sessions get titles, revisions, updates by clients and an index of their forks, and budgets can split their spending.
const CUSTOMERS_VERSION: u32 = 13;
/// First machine version that notes a retry or fork from a step, and puts the effects that it has kept in doubt for new children.
/// No kind of assignment starts a turn while sessions are too large, and a repeated update of a session shows whether that
/// session has been created again.
///
/// It notices lost claims and can protect them, settles reads of keys, and keeps the order of lock waiters that have no slot.
/// It chooses a task's devices, moves no attempt during an effect, and counts a bidder's outstanding awards.
/// A task can await a graph, a failed child's step names its root cause, and a planner repeats its last step after a refusal.
const FLEET_VERSION: u32 = 14;
/// First machine version in which `shares.budgets` never counts automatic budgets, and a task that is cancelled between two
/// attempts can clean up.
///
/// A rollback keeps only the answers that name what they approve, and a retry discards a checkpoint that no longer applies. The
/// doubts about a dropped child last until it is claimed, those about a failed graph keep their keys, and a step's notes can hold
/// the changes to its inputs. Claims are protected by default, and the outcome of a record reports an overdrawn budget.
/// A task's write to a key is refused if its attempt has ended or its reads are stale, and the waits for memory are recorded.
/// A schedule owes runs, a task keeps the cost of its deleted descendants, and a restored cluster starts on hold.
const SAFE_DEFAULTS_VERSION: u32 = codec::SAFE_DEFAULTS_VERSION;

impl Machine {
    pub(crate) fn knows_protected_claims(&self) -> bool {
        self.meta.machine_version >= FLEET_VERSION
    }

    pub(crate) fn protects_by_default(&self) -> bool {
        self.meta.machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn tracks_conversation_changes(&self) -> bool {
        self.meta.machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn indexes_forks(&self) -> bool {
        self.meta.machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn writes_groups(&self) -> bool {
        self.meta.machine_version >= GROUPS_VERSION
    }
}

impl ApplyContext<'_> {
    pub(crate) fn bounds_attempts(&self) -> bool {
        self.machine.meta().machine_version >= ATTEMPTS_VERSION
    }
}

impl StateContext<'_> {
    pub(crate) fn knows_steps(&self) -> bool {
        self.machine.meta().machine_version >= STEPS_VERSION
    }

    pub(crate) fn knows_journal(&self) -> bool {
        self.machine.meta().machine_version >= JOURNAL_VERSION
    }

    pub(crate) fn knows_shares(&self) -> bool {
        self.machine.meta().machine_version >= SHARES_VERSION
    }

    pub(crate) fn bounds_effort(&self) -> bool {
        self.knows_shares()
    }

    pub(crate) fn allows_empty_graphs(&self) -> bool {
        self.knows_shares()
    }

    pub(crate) fn counts_ended_blobs(&self) -> bool {
        self.knows_shares()
    }

    pub(crate) fn knows_cost_limits(&self) -> bool {
        self.machine.meta().machine_version >= COST_LIMITS_VERSION
    }

    pub(crate) fn keeps_constraints(&self) -> bool {
        self.machine.meta().machine_version >= CONSTRAINTS_VERSION
    }

    pub(crate) fn tracks_effects(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn marks_rewound_effects(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn doubts_dropped_children(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn updates_budgets_in_portions(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn counts_automatic_budgets_apart(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn exempts_automatic_budgets(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn cleans_up_between_attempts(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn asks_again_after_changes(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn discards_outdated_checkpoints(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn keeps_exact_doubts(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn marks_timeouts(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn owes_runs(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn keeps_deleted_cost(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn checks_writes(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    /// Cleanups run last, losers get a grace period, results can stay with children, and a retry resumes more kinds of tasks.
    pub(crate) fn knows_maps(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn reports_overdrafts(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn allows_large_notes(&self) -> bool {
        self.machine.meta().machine_version >= SAFE_DEFAULTS_VERSION
    }

    pub(crate) fn bounds_sessions(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn bounds_sessions_at_every_start(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn reports_recreated_sessions(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn tracks_lost_claims(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn tracks_reads(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn keeps_lock_order(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn chooses_devices(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn counts_open_effects(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn counts_awards(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn describes_failed_graphs(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn notes_rewinds(&self) -> bool {
        self.machine.meta().machine_version >= FLEET_VERSION
    }

    pub(crate) fn shows_abandoned_costs(&self) -> bool {
        self.machine.meta().machine_version >= CUSTOMERS_VERSION
    }

    pub(crate) fn knows_other_sdks(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn changes_any_priority(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn counts_kept_bytes(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn knows_type_defaults(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn knows_automatic_budgets(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn records_due_times(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION
    }

    pub(crate) fn repeats_isolation_search(&self) -> bool {
        self.machine.meta().machine_version >= DOUBTS_VERSION && !mutant::active("isolation-searched-once")
    }

    /// Returns the old or the new wording of a message that will be stored, depending on the machine version. Stored messages are
    /// part of the state hash, so the old wording must be used until all nodes have switched to version 9.
    pub(crate) fn reworded<T>(&self, before_version_9: T, text: T) -> T {
        if self.knows_cost_limits() { text } else { before_version_9 }
    }

    /// Raises the machine version. No check is needed here, because a node stops before applying a version that it does not
    /// support.
    pub(crate) fn raise_version(&mut self, command: &RaiseVersion) -> ApplyResult<Outcome> {
        self.counters.machine_version = command.machine_version;
        Ok(Outcome::accepted(self.revision))
    }
}
