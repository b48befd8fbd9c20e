//! What a ready task must get before an agent may have it: its claims on resources, room in its budget, quotas and concurrency
//! key. [`queue`] asks for all of it and holds back who must wait; conflicts that come up leave a record.

pub(crate) mod budget;
mod budget_question;
pub(crate) mod claims;
pub(crate) mod conflict_record;
mod conflict_rules;
pub(crate) mod queue;
mod quota;
pub(crate) mod read_conflicts;
mod resource_conflicts;
pub(crate) mod start_limits;
mod step_budget;
mod step_quota;
