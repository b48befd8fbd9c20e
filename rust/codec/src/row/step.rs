//! A task's recorded steps: one row each in the order of their records, found by identity through a second, small one.

use prost::Message;

use super::{Reservation, TaskError, TaskRow};
use crate::command::{Amount, KeyRead, StepId, StepState};

/// Label of an agent that replays steps, with the value `true`. A task with steps requires it: another agent would begin from
/// nothing and pay again.
pub const STEPS_LABEL: &str = "taskquorum.steps";

/// Under [`super::key::step`]. A step that changes its state moves to a new number, so readers need only ask for newer ones.
#[derive(Clone, PartialEq, Message)]
pub struct StepRow {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(enumeration = "StepState", tag = "2")]
    pub state: i32,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(uint64, tag = "5")]
    pub wall_us: u64,
    /// JSON text; empty for a child whose result is composed of its own children's.
    #[prost(bytes = "vec", tag = "6")]
    pub result: Vec<u8>,
    #[prost(message, optional, tag = "7")]
    pub error: Option<TaskError>,
    /// When a sleep ends.
    #[prost(uint64, tag = "8")]
    pub until_cluster_us: u64,
    /// 16 bytes; empty for a step that is no call.
    #[prost(bytes = "vec", tag = "9")]
    pub child_id: Vec<u8>,
    /// What was settled for it.
    #[prost(message, repeated, tag = "10")]
    pub cost: Vec<Amount>,
    #[prost(message, repeated, tag = "11")]
    pub reads: Vec<KeyRead>,
    /// It had an intention: a rollback keeps it, because it has changed the outside.
    #[prost(bool, tag = "12")]
    pub is_effect: bool,
}

/// Under [`super::key::step_index`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StepIndexRow {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(enumeration = "StepState", tag = "2")]
    pub state: i32,
}

/// What a task's row knows of its steps; absent for a task that never had one.
#[derive(Clone, PartialEq, Message)]
pub struct Steps {
    /// Grows whenever steps are deleted.
    #[prost(uint32, tag = "1")]
    pub generation: u32,
    /// Of the newest row; rows count from 1.
    #[prost(uint32, tag = "2")]
    pub last_number: u32,
    /// Rows, and the bytes of their values.
    #[prost(uint32, tag = "3")]
    pub count: u32,
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// Awaited children that live, and that have ended in the task's life.
    #[prost(uint32, tag = "5")]
    pub calls_open: u32,
    #[prost(uint64, tag = "6")]
    pub calls_ended: u64,
    /// `calls_ended` of the last `AwaitSteps`.
    #[prost(uint64, tag = "7")]
    pub calls_awaited: u64,
    /// Epoch of that command: the same again is answered 200.
    #[prost(uint32, tag = "8")]
    pub awaited_epoch: u32,
    /// Calls of the attempt that have room and are not settled.
    #[prost(message, repeated, tag = "9")]
    pub open: Vec<OpenStep>,
    /// All that was settled for steps, and the part of it for calls whose attempt ended before their record.
    #[prost(message, repeated, tag = "10")]
    pub spent: Vec<Amount>,
    #[prost(message, repeated, tag = "11")]
    pub lost: Vec<Amount>,
    /// See `AwaitSteps`.
    #[prost(message, repeated, tag = "12")]
    pub needs: Vec<Amount>,
    /// Rows from this number on rest on keys that were read; 0 for none.
    #[prost(uint32, tag = "13")]
    pub reads_from_number: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct OpenStep {
    #[prost(message, optional, tag = "1")]
    pub id: Option<StepId>,
    #[prost(uint32, tag = "2")]
    pub round: u32,
    #[prost(message, repeated, tag = "3")]
    pub estimate: Vec<Amount>,
    #[prost(message, optional, tag = "4")]
    pub reservation: Option<Reservation>,
    /// Empty for none; the revision at which it was created.
    #[prost(string, tag = "5")]
    pub quota: String,
    #[prost(uint64, tag = "6")]
    pub quota_revision: u64,
    /// Its turn in the quota's rate.
    #[prost(uint64, tag = "7")]
    pub starts_cluster_us: u64,
    /// The agent was told that it may call.
    #[prost(bool, tag = "8")]
    pub is_running: bool,
}

impl TaskRow {
    /// What the task reserves of its budget when it enters the queue: its estimate without what its steps have cost.
    pub fn to_reserve(&self) -> Vec<Amount> {
        let mut amounts = self.cost_estimate.clone();
        let Some(steps) = &self.steps else { return amounts };
        let of = |list: &[Amount], name: &str| list.iter().find(|other| other.name == name).map_or(0, |other| other.amount);
        for Amount { name, amount } in &mut amounts {
            *amount = amount.saturating_sub(of(&steps.spent, name)).max(of(&steps.needs, name));
        }
        let unestimated = |need: &&Amount| self.cost_estimate.iter().all(|known| known.name != need.name);
        amounts.extend(steps.needs.iter().filter(unestimated).cloned());
        amounts
    }

    /// Whether its join counts this child: it came with the task, or the attempt that added it stands or has completed.
    pub fn joins(&self, child: &TaskRow) -> bool {
        child.call.is_none() && self.joins_epoch(child.parent_epoch)
    }

    /// The same of the children that were added under an epoch, and are not awaited.
    pub fn joins_epoch(&self, epoch: u32) -> bool {
        let completed = self.result_bytes > 0 && epoch == self.finished_epoch;
        epoch == 0 || (self.join.is_some() && (epoch == self.epoch || completed))
    }
}
