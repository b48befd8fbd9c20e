//! Commands: what clients, agents and the leader ask the replicated machine to do.
//!
//! One Raft entry carries an [`EntryPayload`]: the leader's stamp and many commands. Times are
//! microseconds; `*_wall_us` is wall time since 1970, `cluster_us` the cluster's own clock
//! (invariants.md: monotonic-cluster-time). Levels, scores and progress are basis points (0..=10_000).
//!
//! This file holds what every command travels in; the commands lie in one file for each who asks.

use prost::{Message, Oneof};
use serde::Deserialize;

use crate::document::DocumentKind;

mod agent;
mod audit;
mod blob;
mod budget;
mod conflict;
mod document;
mod graph;
mod key;
mod leader;
mod lease;
mod lock;
mod member;
mod need;
mod negotiation;
mod people;
mod sharing;
mod start;
mod step;
mod task;
mod txn;

pub use agent::{
    Complete, DrainAgent, DrainNode, Fail, KeyRead, LeaveAgent, LogLine, Progress, RegisterAgent, ResetAgent, Start,
};
pub use audit::Audit;
pub use blob::{BeginBlob, BlobCopy, BlobId, ReportBlob};
pub use budget::{AnswerBudget, DeleteBudget, DeleteQuota, PutBudget, PutQuota, Spend};
pub use conflict::ResolveConflict;
pub use document::{DeleteDocument, FireSchedule, Overlap, PutDocument};
pub use graph::{Expand, Plan};
pub use key::{DeleteKey, KeyCondition, PutKey};
pub use leader::{Assign, Assignment, ClockAdvance, DirectAgent, DirectType};
pub use leader::{Expire, ExpireReason, ExpiredAgent, ExpiredShared, ExpiredTask};
pub use leader::{Forecast, HashCheck, LateTask, RaiseVersion, Retention, Revocation, Revoke, RevokeReason};
pub use lease::{GrantLease, RenewLease, RevokeLease};
pub use lock::{AcquireLock, LeaveLock, LockOrder, LockOwner, LockPolicy, ReleaseLock, RenewLock};
pub use member::{AddMember, AdmitMember, FenceMember, RemoveMember, ReplaceMember, SettleMember, SwapVoter};
pub use need::{Amount, CapabilityNeed, Label, Requirements};
pub use negotiation::{Bid, Matter, Negotiate, OfferDeadline, PlaceBids, Unwanted};
pub use people::{GiveInput, SendSignal, Suspend};
pub use sharing::{ConflictPolicy, ConflictRule, Loser, Prefer, Sharing};
pub use start::{Concurrency, Gang, RateLimit, StartRules};
pub use step::{AwaitSteps, BeginStep, CallTasks, ForgetSteps, RecordSteps, StepId, StepRecord, StepState};
pub use task::{Cancel, DependencyFailure, Join, JoinPolicy, Reschedule, Retry, RetryPolicy, Submit, TaskSpec};
pub use txn::{Comparison, GetKey, Txn, TxnCondition, TxnOperation, TxnStep, TxnSubject};

/// What one normal Raft entry holds.
#[derive(Clone, PartialEq, Message)]
pub struct EntryPayload {
    /// Cluster time at which the leader packed the entry.
    #[prost(uint64, tag = "1")]
    pub cluster_us: u64,
    /// The leader's wall clock at that moment.
    #[prost(uint64, tag = "2")]
    pub wall_us: u64,
    /// The only source of randomness for apply (retry jitter).
    #[prost(fixed64, tag = "3")]
    pub seed: u64,
    #[prost(message, repeated, tag = "4")]
    pub commands: Vec<Command>,
}

/// One command with the identity that makes it apply once.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The proposing node's session; 0 for the leader's own commands.
    #[prost(fixed64, tag = "1")]
    pub session: u64,
    /// Position in the session, from 1 without gaps.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// Every sequence below is resolved at the proposer: its outcome may be forgotten.
    #[prost(uint64, tag = "3")]
    pub resolved_below: u64,
    /// Leader-only commands: the proposer's term; refused in an entry of another term.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(
        oneof = "Body",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 28, 29, 40, 41, 42, 43, 44, 45, 46, 47, 50, 51, 52, 53, 54, 55, 56, 60, 61, 62, 70, 71, 72, 80, 81, 82, 83, 90, 91, 92, 93, 94, 85, 95, 96, 97, 98, 99, 73, 100, 101, 102, 103, 104, 105, 106, 107, 108"
    )]
    pub body: Option<Body>,
}

#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    #[prost(message, tag = "10")]
    #[serde(skip_deserializing)]
    OpenSession(OpenSession),
    #[prost(message, tag = "11")]
    Submit(Submit),
    #[prost(message, tag = "12")]
    Cancel(Cancel),
    #[prost(message, tag = "13")]
    Reschedule(Reschedule),
    #[prost(message, tag = "14")]
    Retry(Retry),
    #[prost(message, tag = "15")]
    RegisterAgent(RegisterAgent),
    #[prost(message, tag = "16")]
    LeaveAgent(LeaveAgent),
    #[prost(message, tag = "17")]
    DrainAgent(DrainAgent),
    #[prost(message, tag = "18")]
    Start(Start),
    #[prost(message, tag = "19")]
    Progress(Progress),
    #[prost(message, tag = "20")]
    Complete(Complete),
    #[prost(message, tag = "21")]
    Fail(Fail),
    #[prost(message, tag = "22")]
    PutKey(PutKey),
    #[prost(message, tag = "23")]
    DeleteKey(DeleteKey),
    #[prost(message, tag = "24")]
    DrainNode(DrainNode),
    #[prost(message, tag = "25")]
    Expand(Expand),
    #[prost(message, tag = "26")]
    Plan(Plan),
    #[prost(message, tag = "28")]
    ResetAgent(ResetAgent),
    #[prost(message, tag = "29")]
    Audit(Audit),
    // From 40: leader-only. They carry a term and no session, and are made by the node itself.
    #[prost(message, tag = "40")]
    #[serde(skip_deserializing)]
    Assign(Assign),
    #[prost(message, tag = "41")]
    #[serde(skip_deserializing)]
    Expire(Expire),
    #[prost(message, tag = "42")]
    #[serde(skip_deserializing)]
    Retention(Retention),
    #[prost(message, tag = "43")]
    #[serde(skip_deserializing)]
    HashCheck(HashCheck),
    #[prost(message, tag = "44")]
    #[serde(skip_deserializing)]
    ClockAdvance(ClockAdvance),
    #[prost(message, tag = "45")]
    #[serde(skip_deserializing)]
    Revoke(Revoke),
    #[prost(message, tag = "46")]
    #[serde(skip_deserializing)]
    RaiseVersion(RaiseVersion),
    #[prost(message, tag = "47")]
    #[serde(skip_deserializing)]
    Forecast(Forecast),
    // 50 to 59: membership. The first three are anybody's, the others the leader's own.
    #[prost(message, tag = "50")]
    AddMember(AddMember),
    #[prost(message, tag = "51")]
    RemoveMember(RemoveMember),
    #[prost(message, tag = "52")]
    ReplaceMember(ReplaceMember),
    #[prost(message, tag = "53")]
    #[serde(skip_deserializing)]
    AdmitMember(AdmitMember),
    #[prost(message, tag = "54")]
    #[serde(skip_deserializing)]
    SettleMember(SettleMember),
    #[prost(message, tag = "55")]
    #[serde(skip_deserializing)]
    SwapVoter(SwapVoter),
    #[prost(message, tag = "56")]
    #[serde(skip_deserializing)]
    FenceMember(FenceMember),
    // From 60: the operator's documents.
    #[prost(message, tag = "60")]
    PutDocument(PutDocument),
    #[prost(message, tag = "61")]
    DeleteDocument(DeleteDocument),
    #[prost(message, tag = "62")]
    FireSchedule(FireSchedule),
    // From 70: what clients and tasks share.
    #[prost(message, tag = "70")]
    GrantLease(GrantLease),
    #[prost(message, tag = "71")]
    RenewLease(RenewLease),
    #[prost(message, tag = "72")]
    RevokeLease(RevokeLease),
    #[prost(message, tag = "80")]
    AcquireLock(AcquireLock),
    #[prost(message, tag = "81")]
    RenewLock(RenewLock),
    #[prost(message, tag = "82")]
    ReleaseLock(ReleaseLock),
    #[prost(message, tag = "83")]
    LeaveLock(LeaveLock),
    #[prost(message, tag = "90")]
    PutBudget(PutBudget),
    #[prost(message, tag = "91")]
    DeleteBudget(DeleteBudget),
    #[prost(message, tag = "92")]
    PutQuota(PutQuota),
    #[prost(message, tag = "93")]
    DeleteQuota(DeleteQuota),
    #[prost(message, tag = "94")]
    Spend(Spend),
    #[prost(message, tag = "85")]
    ResolveConflict(ResolveConflict),
    #[prost(message, tag = "95")]
    Suspend(Suspend),
    #[prost(message, tag = "96")]
    GiveInput(GiveInput),
    #[prost(message, tag = "97")]
    SendSignal(SendSignal),
    #[prost(message, tag = "98")]
    PlaceBids(PlaceBids),
    #[prost(message, tag = "99")]
    OfferDeadline(OfferDeadline),
    #[prost(message, tag = "73")]
    Txn(Txn),
    // From 100: machine version 6.
    #[prost(message, tag = "100")]
    RecordSteps(RecordSteps),
    #[prost(message, tag = "101")]
    BeginStep(BeginStep),
    #[prost(message, tag = "102")]
    CallTasks(CallTasks),
    #[prost(message, tag = "103")]
    AwaitSteps(AwaitSteps),
    #[prost(message, tag = "104")]
    ForgetSteps(ForgetSteps),
    #[prost(message, tag = "105")]
    AnswerBudget(AnswerBudget),
    #[prost(message, tag = "106")]
    SkipTime(SkipTime),
    #[prost(message, tag = "107")]
    BeginBlob(BeginBlob),
    #[prost(message, tag = "108")]
    ReportBlob(ReportBlob),
}

impl Body {
    /// Whether only the leader of the entry's own term may propose it.
    pub fn leader_only(&self) -> bool {
        let deciding = matches!(self, Self::Assign(_) | Self::Expire(_) | Self::Retention(_) | Self::HashCheck(_));
        let membership = matches!(self, Self::AdmitMember(_) | Self::SettleMember(_) | Self::SwapVoter(_));
        let own = matches!(self, Self::ClockAdvance(_) | Self::Revoke(_) | Self::RaiseVersion(_) | Self::Forecast(_));
        deciding || membership || own || matches!(self, Self::FenceMember(_))
    }

    /// The machine version from which on every member knows the command and all that stands in it. Before, an older
    /// release would stop at it, or pass over what it does not know.
    pub fn machine_version(&self) -> u32 {
        let shares = |tasks: &[TaskSpec]| tasks.iter().any(|task| task.sharing.is_some());
        let of_version_2 = match self {
            Self::PutKey(put) => !put.lease.is_empty(),
            Self::Submit(submit) => shares(&submit.tasks),
            Self::Expand(expand) => shares(&expand.tasks),
            Self::Plan(plan) => shares(&plan.tasks),
            Self::FireSchedule(fire) => fire.submit.as_ref().is_some_and(|submit| shares(&submit.tasks)),
            Self::GrantLease(_) | Self::RenewLease(_) | Self::RevokeLease(_) | Self::Txn(_) => true,
            Self::AcquireLock(_) | Self::RenewLock(_) | Self::ReleaseLock(_) | Self::LeaveLock(_) => true,
            Self::PutBudget(_) | Self::DeleteBudget(_) | Self::PutQuota(_) | Self::DeleteQuota(_) | Self::Spend(_) => true,
            Self::ResolveConflict(_) | Self::PlaceBids(_) | Self::OfferDeadline(_) => true,
            Self::Suspend(_) | Self::GiveInput(_) | Self::SendSignal(_) => true,
            Self::Forecast(_) | Self::FenceMember(_) | Self::Audit(_) => true,
            Self::PutDocument(put) => put.kind() == DocumentKind::Token,
            Self::DeleteDocument(delete) => delete.kind() == DocumentKind::Token,
            _ => false,
        };
        match () {
            () if self.is_of_version_6() => 6,
            () if self.has_fields_of_version_5() => 5,
            () => 1 + u32::from(of_version_2),
        }
    }

    fn is_of_version_6(&self) -> bool {
        match self {
            Self::RecordSteps(_) | Self::BeginStep(_) | Self::CallTasks(_) | Self::AwaitSteps(_) | Self::ForgetSteps(_) => true,
            Self::AnswerBudget(_) | Self::SkipTime(_) | Self::BeginBlob(_) | Self::ReportBlob(_) => true,
            Self::PutBudget(put) => put.asks,
            Self::Retry(retry) => retry.payload.is_some() || !retry.limits.is_empty(),
            _ => false,
        }
    }

    fn has_fields_of_version_5(&self) -> bool {
        match self {
            Self::RegisterAgent(register) => !register.process.is_empty() || !register.request.is_empty(),
            Self::Progress(progress) => progress.sequence > 0,
            Self::Assign(assign) => !assign.direct.is_empty(),
            Self::Expire(expire) => expire.tasks.iter().any(|task| task.reason() == ExpireReason::Isolation),
            _ => false,
        }
    }

    /// Leaves out what members at this machine version do not know and the command can do without, so that agents and the
    /// policy of a newer release go on working while the cluster is upgraded.
    pub fn adapt_to(&mut self, machine_version: u32) {
        if machine_version >= 5 {
            return;
        }
        match self {
            Self::RegisterAgent(register) => {
                register.process.clear();
                register.request.clear();
            }
            Self::Progress(progress) => progress.sequence = 0,
            Self::Assign(assign) => assign.direct.clear(),
            _ => {}
        }
    }

    /// The command's name in logs, metrics and `/cluster/raft-log`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::OpenSession(_) => "open_session",
            Self::Submit(_) => "submit",
            Self::Cancel(_) => "cancel",
            Self::Reschedule(_) => "reschedule",
            Self::Retry(_) => "retry",
            Self::RegisterAgent(_) => "register_agent",
            Self::LeaveAgent(_) => "leave_agent",
            Self::ResetAgent(_) => "reset_agent",
            Self::Audit(_) => "audit",
            Self::DrainAgent(_) => "drain_agent",
            Self::Start(_) => "start",
            Self::Progress(_) => "progress",
            Self::Complete(_) => "complete",
            Self::Fail(_) => "fail",
            Self::PutKey(_) => "put_key",
            Self::DeleteKey(_) => "delete_key",
            Self::DrainNode(_) => "drain_node",
            Self::Expand(_) => "expand",
            Self::Plan(_) => "plan",
            Self::Assign(_) => "assign",
            Self::Expire(_) => "expire",
            Self::Retention(_) => "retention",
            Self::HashCheck(_) => "hash_check",
            Self::ClockAdvance(_) => "clock_advance",
            Self::Revoke(_) => "revoke",
            Self::RaiseVersion(_) => "raise_version",
            Self::Forecast(_) => "forecast",
            Self::AddMember(_) => "add_member",
            Self::RemoveMember(_) => "remove_member",
            Self::ReplaceMember(_) => "replace_member",
            Self::AdmitMember(_) => "admit_member",
            Self::SettleMember(_) => "settle_member",
            Self::SwapVoter(_) => "swap_voter",
            Self::FenceMember(_) => "fence_member",
            Self::PutDocument(_) => "put_document",
            Self::DeleteDocument(_) => "delete_document",
            Self::FireSchedule(_) => "fire_schedule",
            Self::GrantLease(_) => "grant_lease",
            Self::RenewLease(_) => "renew_lease",
            Self::RevokeLease(_) => "revoke_lease",
            Self::AcquireLock(_) => "acquire_lock",
            Self::RenewLock(_) => "renew_lock",
            Self::ReleaseLock(_) => "release_lock",
            Self::LeaveLock(_) => "leave_lock",
            Self::PutBudget(_) => "put_budget",
            Self::DeleteBudget(_) => "delete_budget",
            Self::PutQuota(_) => "put_quota",
            Self::DeleteQuota(_) => "delete_quota",
            Self::Spend(_) => "spend",
            Self::ResolveConflict(_) => "resolve_conflict",
            Self::Suspend(_) => "suspend",
            Self::GiveInput(_) => "give_input",
            Self::SendSignal(_) => "send_signal",
            Self::PlaceBids(_) => "place_bids",
            Self::OfferDeadline(_) => "offer_deadline",
            Self::Txn(_) => "txn",
            Self::RecordSteps(_) => "record_steps",
            Self::BeginStep(_) => "begin_step",
            Self::CallTasks(_) => "call_tasks",
            Self::AwaitSteps(_) => "await_steps",
            Self::ForgetSteps(_) => "forget_steps",
            Self::AnswerBudget(_) => "answer_budget",
            Self::SkipTime(_) => "skip_time",
            Self::BeginBlob(_) => "begin_blob",
            Self::ReportBlob(_) => "report_blob",
        }
    }
}

/// Opens the session `Command::session` for a node and retires its older ones.
#[derive(Clone, PartialEq, Message)]
pub struct OpenSession {
    #[prost(string, tag = "1")]
    pub node_id: String,
}

/// Moves cluster time forward, for tests of what sleeps or waits. Wall time stays.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SkipTime {
    #[prost(uint64, tag = "1")]
    pub skip_ms: u64,
}
