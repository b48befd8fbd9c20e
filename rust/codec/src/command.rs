//! The commands that clients, agents and the leader send to the replicated state machine.
//!
//! Each Raft entry carries an [`EntryPayload`], which holds the leader's timestamps and a list of commands. Times are in
//! microseconds. `*_wall_us` is wall time since 1970, and `cluster_us` is the cluster's own clock
//! (invariants.md: monotonic-cluster-time). Capability levels, scores and progress are in basis points (0..=10_000).
//!
//! This file defines the envelope around commands. The commands themselves are in the submodules, grouped by topic.

use prost::{Message, Oneof};
use serde::Deserialize;

use crate::MACHINE_VERSION_FLOOR;

mod agent;
mod audit;
mod blob;
mod budget;
mod conflict;
mod conversation;
mod document;
mod graph;
mod journal;
mod key;
mod leader;
mod lease;
mod lock;
mod map;
mod member;
mod memory;
mod need;
mod negotiation;
mod people;
mod sharing;
mod start;
mod step;
mod task;
mod txn;

pub use agent::{
    Complete, ConfirmStop, DrainAgent, DrainNode, Fail, KeyRead, LeaveAgent, LogLine, Progress, RegisterAgent, ResetAgent, Start,
    TypeDefaults,
};
pub use audit::Audit;
pub use blob::{BeginBlob, BlobCopy, BlobId, DeleteBlob, ReportBlob};
pub use budget::{AnswerBudget, DeleteBudget, DeleteQuota, PutBudget, PutQuota, Renewal, ResetBudget, Spend};
pub use conflict::ResolveConflict;
pub use conversation::{ConversationUpdate, DeleteConversation, Turn, UpdateConversation, WhenBusy};
pub use document::{DeleteDocument, FireSchedule, Overlap, PutDocument};
pub use graph::{Expand, Plan};
pub use journal::{Ask, EffectInDoubt, Entry, Fork, Replacement, SignalTask, StepKind, Warning};
pub use key::{DeleteKey, KeyCondition, PutKey};
pub use leader::{Assign, Assignment, ClockAdvance, DirectAgent, DirectType};
pub use leader::{Expire, ExpireReason, ExpiredAgent, ExpiredShared, ExpiredTask};
pub use leader::{Forecast, HashCheck, LateTask, RaiseVersion, Retention, Revocation, Revoke, RevokeReason};
pub use lease::{GrantLease, RenewLease, RevokeLease};
pub use lock::{AcquireLock, LeaveLock, LockKeep, LockOrder, LockOwner, LockPolicy, ReleaseLock, RenewLock};
pub use map::{AdvanceMap, CallMap};
pub use member::{AddMember, AdmitMember, FenceMember, RemoveMember, ReplaceMember, SettleMember, SwapVoter};
pub use memory::{AccountMemory, MemoryDecision};
pub use need::{Amount, CapabilityNeed, Label, Requirements};
pub use negotiation::{Bid, Matter, Negotiate, OfferDeadline, PlaceBids, Unwanted};
pub use people::{GiveInput, SendSignal, Suspend};
pub use sharing::{ConflictPolicy, ConflictRule, Loser, Prefer, Sharing};
pub use start::{Concurrency, Gang, RateLimit, StartRules};
pub use step::{
    AwaitSteps, BeginStep, BudgetShare, CallTasks, ForgetSteps, HandBack, RecordSteps, StepId, StepRecord, StepState,
};
pub use task::{Cancel, DeleteTask, DependencyFailure, Join, JoinPolicy, Reschedule, Retry, RetryPolicy, Submit, TaskSpec};
pub use txn::{Comparison, GetKey, Txn, TxnCondition, TxnOperation, TxnStep, TxnSubject};

/// The content of a normal Raft entry: the leader's timestamps, a random seed and the commands.
#[derive(Clone, PartialEq, Message)]
pub struct EntryPayload {
    /// Cluster time at which the leader built the entry.
    #[prost(uint64, tag = "1")]
    pub cluster_us: u64,
    /// The leader's wall clock time when it built the entry.
    #[prost(uint64, tag = "2")]
    pub wall_us: u64,
    /// The state machine's only source of randomness, used for retry jitter.
    #[prost(fixed64, tag = "3")]
    pub seed: u64,
    #[prost(message, repeated, tag = "4")]
    pub commands: Vec<Command>,
}

/// A command together with the proposer and sequence number that ensure it is applied only once.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The id of the proposer through which a node proposed this command, or 0 if the leader created the command itself.
    #[prost(fixed64, tag = "1")]
    pub proposer: u64,
    /// The command's sequence number within its proposer. Numbers start at 1 and have no gaps.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The node that proposed this command has received the results of all its commands with a sequence number below this value.
    /// Those stored results can therefore be deleted.
    #[prost(uint64, tag = "3")]
    pub resolved_below: u64,
    /// For leader-only commands, the proposer's term. The command is rejected if its entry has a different term.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(
        oneof = "Body",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 28, 29, 40, 41, 42, 43, 44, 45, 46, 47, 50, 51, 52, 53, 54, 55, 56, 60, 61, 62, 70, 71, 72, 80, 81, 82, 83, 90, 91, 92, 93, 94, 85, 95, 96, 97, 98, 99, 73, 100, 101, 102, 103, 104, 105, 106, 107, 108, 109, 110, 111, 112, 113, 114, 115, 116, 117, 118, 119"
    )]
    pub body: Option<Body>,
}

#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    #[prost(message, tag = "10")]
    #[serde(skip_deserializing)]
    OpenProposer(OpenProposer),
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
    // Tags from 40 are leader-only commands. The node creates them itself, and they carry a term instead of a proposer.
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
    // Tags 50 to 59 are membership commands. Any node may propose the first three, and only the leader the others.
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
    // Tags from 60 are commands on configuration documents.
    #[prost(message, tag = "60")]
    PutDocument(PutDocument),
    #[prost(message, tag = "61")]
    DeleteDocument(DeleteDocument),
    #[prost(message, tag = "62")]
    FireSchedule(FireSchedule),
    // Tags from 70 are commands on state that clients and tasks share.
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
    // Tags from 100 were added in machine version 6.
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
    // Tags from 109 were added in machine version 7.
    #[prost(message, tag = "109")]
    SignalTask(SignalTask),
    #[prost(message, tag = "110")]
    Fork(Fork),
    #[prost(message, tag = "111")]
    DeleteBlob(DeleteBlob),
    #[prost(message, tag = "112")]
    ConfirmStop(ConfirmStop),
    #[prost(message, tag = "113")]
    ResetBudget(ResetBudget),
    #[prost(message, tag = "114")]
    DeleteTask(DeleteTask),
    #[prost(message, tag = "115")]
    DeleteConversation(DeleteConversation),
    #[prost(message, tag = "116")]
    UpdateConversation(UpdateConversation),
    #[prost(message, tag = "117")]
    AccountMemory(AccountMemory),
    #[prost(message, tag = "118")]
    CallMap(CallMap),
    #[prost(message, tag = "119")]
    AdvanceMap(AdvanceMap),
}

impl Body {
    /// Returns whether the command is valid only if it was proposed by the leader of its entry's term.
    pub fn leader_only(&self) -> bool {
        let deciding = matches!(self, Self::Assign(_) | Self::Expire(_) | Self::Retention(_) | Self::HashCheck(_));
        let membership = matches!(self, Self::AdmitMember(_) | Self::SettleMember(_) | Self::SwapVoter(_));
        let own = matches!(self, Self::ClockAdvance(_) | Self::Revoke(_) | Self::RaiseVersion(_) | Self::Forecast(_));
        deciding || membership || own || matches!(self, Self::FenceMember(_))
    }

    /// Returns the lowest machine version at which this command may be proposed, which is at least the floor. A command or field
    /// that is newer than the floor must be declared here, because the previous release would stop at the command or ignore the
    /// field.
    pub fn machine_version(&self) -> u32 {
        match self {
            Self::Expand(expand) if !expand.effects_in_doubt.is_empty() => crate::SAFE_DEFAULTS_VERSION,
            Self::PutDocument(put) if put.kind() >= crate::document::DocumentKind::Access => crate::SAFE_DEFAULTS_VERSION,
            Self::FireSchedule(fire) if fire.overlap() == Overlap::Owe => crate::SAFE_DEFAULTS_VERSION,
            Self::AccountMemory(_) | Self::CallMap(_) | Self::AdvanceMap(_) => crate::SAFE_DEFAULTS_VERSION,
            Self::Fork(fork) if fork.from_step == 0 => crate::SAFE_DEFAULTS_VERSION,
            _ if self.preview().is_some() => crate::SAFE_DEFAULTS_VERSION,
            _ if self.has_spec(|spec| !spec.reuse.is_empty()) => crate::SAFE_DEFAULTS_VERSION,
            _ => MACHINE_VERSION_FLOOR,
        }
    }

    /// Returns the mark of the preview that the command must match. See [`Retry::preview`].
    pub fn preview(&self) -> Option<&str> {
        match self {
            Self::Retry(Retry { preview, .. })
            | Self::Fork(Fork { preview, .. })
            | Self::ResolveConflict(ResolveConflict { preview, .. })
            | Self::FireSchedule(FireSchedule { preview, .. }) => preview.as_deref(),
            _ => None,
        }
    }

    fn has_spec(&self, is_wanted: impl Fn(&TaskSpec) -> bool + Copy) -> bool {
        let submits = |submit: &Submit| submit.tasks.iter().any(is_wanted);
        match self {
            Self::Submit(submit) => submits(submit),
            Self::FireSchedule(fire) => fire.submit.iter().any(submits),
            Self::Expand(Expand { tasks, .. }) | Self::Plan(Plan { tasks, .. }) => tasks.iter().any(is_wanted),
            Self::CallTasks(call) => call.tasks.iter().chain(&call.members).any(is_wanted),
            Self::Txn(txn) => {
                let mut operations = txn.then.iter().chain(&txn.otherwise);
                operations.any(|operation| matches!(&operation.step, Some(TxnStep::Submit(submit)) if submits(submit)))
            }
            _ => false,
        }
    }

    /// Removes the optional fields that the given machine version does not support, so that newer agents and schedulers keep
    /// working during a rolling upgrade.
    pub fn adapt_to(&mut self, machine_version: u32) {
        if machine_version >= crate::SAFE_DEFAULTS_VERSION {
            return;
        }
        match self {
            Self::Txn(txn) => {
                (txn.sender, txn.sender_epoch, txn.sender_step) = (Vec::new(), 0, 0);
                txn.overtaken_keys.clear();
            }
            Self::FireSchedule(fire) => fire.dropped = 0,
            Self::Progress(progress) => progress.starts_in_ms = None,
            Self::DrainAgent(drain) => drain.is_lasting = false,
            _ => {}
        }
    }

    /// Returns the command's name as used in logs, metrics and `/cluster/raft-log`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::OpenProposer(_) => "open_session",
            Self::Submit(_) => "submit",
            Self::Cancel(_) => "cancel",
            Self::Reschedule(_) => "reschedule",
            Self::Retry(_) => "retry",
            Self::RegisterAgent(_) => "register_agent",
            Self::LeaveAgent(_) => "leave_agent",
            Self::ResetAgent(_) => "reset_agent",
            Self::ConfirmStop(_) => "confirm_stop",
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
            Self::AccountMemory(_) => "account_memory",
            Self::CallMap(_) => "call_map",
            Self::AdvanceMap(_) => "advance_map",
            Self::AnswerBudget(_) => "answer_budget",
            Self::ResetBudget(_) => "reset_budget",
            Self::DeleteTask(_) => "delete_task",
            Self::DeleteConversation(_) => "delete_conversation",
            Self::UpdateConversation(_) => "update_conversation",
            Self::SkipTime(_) => "skip_time",
            Self::BeginBlob(_) => "begin_blob",
            Self::ReportBlob(_) => "report_blob",
            Self::SignalTask(_) => "signal_task",
            Self::Fork(_) => "fork",
            Self::DeleteBlob(_) => "delete_blob",
        }
    }
}

/// Opens a proposer for a node and closes the node's earlier proposers. A proposer numbers the node's commands so that each is
/// applied only once. The proposer's id is `Command::proposer`.
#[derive(Clone, PartialEq, Message)]
pub struct OpenProposer {
    #[prost(string, tag = "1")]
    pub node_id: String,
}

/// Advances cluster time without changing wall time. Used to test tasks that sleep or wait.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SkipTime {
    #[prost(uint64, tag = "1")]
    pub skip_ms: u64,
}
