//! Admission: a ready task must obtain its resource claims and room in its budget, quotas and concurrency key before it can run.
//!
//! [`queue`] requests these and holds back the tasks that must wait. Any conflict that arises is recorded. [`holds`] decides what
//! a task keeps while it is suspended between attempts.

mod automatic_budget;
pub(crate) mod budget;
mod budget_question;
pub(crate) mod budget_split;
pub(crate) mod claims;
pub(crate) mod conflict_record;
mod conflict_rules;
pub(crate) mod cost_limit;
mod dependency_conflicts;
mod hold_deadlocks;
pub(crate) mod hold_index;
mod holds;
pub(crate) mod key_places;
mod key_writes;
mod lock_yield;
mod lost_claims;
mod memory_account;
pub(crate) mod protected_claims;
pub(crate) mod queue;
mod quota;
pub(crate) mod read_conflicts;
mod resource_conflicts;
mod run_order;
mod session_room;
pub(crate) mod start_limits;
mod step_budget;
mod step_quota;
mod stopping;
mod superseding;
mod tenant_bytes;
mod wait_graph;
