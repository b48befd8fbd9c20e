"""The commands of `rust/codec/src/command`, which documents them. `make fix` generates this file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Raw

from taskquorum_server.node.commands.command import CapabilityNeed, Command, Part


class Requirements(Part):
    capabilities: Mapping[str, CapabilityNeed] = {}
    resources: Mapping[str, int] = {}
    labels: Mapping[str, str] = {}


class RetryPolicy(Part):
    max_attempts: int
    backoff_ms: int = 0
    factor_milli: int = 0
    max_backoff_ms: int = 0
    non_retryable: Sequence[str] = []


class Join(Part):
    policy: str = "all"
    count: int = 0


class Concurrency(Part):
    key: str
    max: int


class RateLimit(Part):
    key: str
    per_minute: int


class Gang(Part):
    id: str
    size: int


class StartRules(Part):
    concurrency: Concurrency | None = None
    rate_limit: RateLimit | None = None
    gang: Gang | None = None


class Negotiate(Part):
    matter: str
    round_ms: int = 0
    unwanted: str = "queue"


class Sharing(Part):
    reads: Sequence[str] = []
    writes: Sequence[str] = []
    rule: Any = None
    budget: str = ""
    quotas: Sequence[str] = []
    max_cost: Mapping[str, int] = {}
    protects_claims: bool | None = None
    negotiate: Negotiate | None = None


class Warning(Part):
    code: str
    message: str = ""


class TaskSpec(Part):
    id: str
    task_type: str
    payload: Raw
    retry: RetryPolicy
    name: str = ""
    parent_id: str = ""
    priority: int = 0
    requirements: Requirements | None = None
    dependencies: Sequence[str] = []
    on_dependency_failure: str = "fail"
    optional: bool = False
    not_before_wall_us: int = 0
    deadline_wall_us: int = 0
    queue_ms: int = 0
    run_ms: int = 0
    total_ms: int = 0
    idempotent: bool = False
    preemptible: bool = False
    size_hint: int = 0
    labels: Mapping[str, str] = {}
    cost_estimate: Mapping[str, int] = {}
    join: Join | None = None
    start: StartRules | None = None
    consumes: Sequence[str] = []
    produces: Sequence[str] = []
    expected_ms: int = 0
    plans: bool = False
    sharing: Sharing | None = None
    predicted_ms: int = 0
    releases_while_waiting: bool = False
    has_priority: bool = False
    has_retry: bool = False
    warnings: Sequence[Warning] = []
    resume_over_budget: bool = False
    reuse: str = ""


class Turn(Part):
    session: str
    when_busy: str = "queue"
    title: str = ""


class Submit(Command):
    NAME = "submit"
    tenant: str
    tasks: Sequence[TaskSpec]
    idempotency_key: str = ""
    body_hash: str = ""
    turn: Turn | None = None


class Cancel(Command):
    NAME = "cancel"
    task_id: str
    kill: bool = False
    grace_ms: int = 0


class Reschedule(Command):
    NAME = "reschedule"
    task_id: str
    exclude_agents: Sequence[str] = []
    priority: int | None = None
    not_before_wall_us: int | None = None


class Replacement(Part):
    value: Raw
    generation: int


class Retry(Command):
    NAME = "retry"
    task_id: str
    payload: Raw | None = None
    limits: Mapping[str, int] = {}
    from_step: int = 0
    replacement: Replacement | None = None
    preview: str | None = None


class TypeDefaults(Part):
    task_type: str
    retry: RetryPolicy | None = None
    run_ms: int = 0


class RegisterAgent(Command):
    NAME = "register_agent"
    agent_id: str
    node_id: str = ""
    capabilities: Mapping[str, int] = {}
    resources: Mapping[str, int] = {}
    labels: Mapping[str, str] = {}
    task_types: Sequence[str] = []
    version: str = ""
    via_node_id: str = ""
    prefetch: int = 0
    process: str = ""
    request: str = ""
    defaults: Sequence[TypeDefaults] = []


class LeaveAgent(Command):
    NAME = "leave_agent"
    agent_id: str


class DrainAgent(Command):
    NAME = "drain_agent"
    agent_id: str
    drain: bool = False
    is_lasting: bool = False


class Start(Command):
    NAME = "start"
    task_id: str
    epoch: int
    agent_id: str


class LogLine(Part):
    wall_us: int
    level: str
    text: str


class Progress(Command):
    NAME = "progress"
    task_id: str
    epoch: int
    agent_id: str
    progress_bp: int | None = None
    message: str = ""
    checkpoint: Raw | None = None
    log: Sequence[LogLine] = []
    sequence: int = 0
    reads: Mapping[str, int] = {}
    starts_in_ms: int | None = None


class ConversationUpdate(Part):
    state: Raw | None = None
    append: Sequence[Raw] = []
    drop_last: int = 0
    keep_last: int | None = None


class Complete(Command):
    NAME = "complete"
    task_id: str
    epoch: int
    agent_id: str
    result: Raw | None = None
    cost: Mapping[str, int] = {}
    quality_bp: int | None = None
    reads: Mapping[str, int] = {}
    session: ConversationUpdate | None = None


class Fail(Command):
    NAME = "fail"
    task_id: str
    epoch: int
    agent_id: str
    code: str
    message: str
    retryable: bool = False
    retry_after_ms: int | None = None
    cost: Mapping[str, int] = {}
    refuses_plan: bool = False
    needs_new_plan: bool = False


class KeyCondition(Part):
    revision: int | None = None
    absent: bool | None = None


class PutKey(Command):
    NAME = "put_key"
    tenant: str
    key: str
    value: Raw
    lease: str = ""
    condition: KeyCondition | None = None


class DeleteKey(Command):
    NAME = "delete_key"
    tenant: str
    key: str
    condition: KeyCondition | None = None


class DrainNode(Command):
    NAME = "drain_node"
    node_id: str
    drain: bool = False
    deadline_ms: int = 0


class EffectInDoubt(Part):
    name: str = ""
    digest: str = ""


class Expand(Command):
    NAME = "expand"
    task_id: str
    epoch: int
    agent_id: str
    tasks: Sequence[TaskSpec]
    join: Join | None = None
    idempotency_key: str = ""
    body_hash: str = ""
    effects_in_doubt: Sequence[EffectInDoubt] = []


class Plan(Command):
    NAME = "plan"
    complete: Complete
    tasks: Sequence[TaskSpec]
    join: Join | None = None


class ResetAgent(Command):
    NAME = "reset_agent"
    agent_id: str


class Audit(Command):
    NAME = "audit"
    tenant: str
    by: str
    action: str
    subject: str = ""
    detail: str = ""
    person: str = ""
    commands: int | None = None


class AddMember(Command):
    NAME = "add_member"
    node_id: str
    address: str
    role: str


class RemoveMember(Command):
    NAME = "remove_member"
    node_id: str


class ReplaceMember(Command):
    NAME = "replace_member"
    node_id: str
    address: str


class PutDocument(Command):
    NAME = "put_document"
    kind: str
    value: Any
    tenant: str = ""
    name: str = ""
    next_wall_us: int = 0
    paused: bool | None = None
    condition: KeyCondition | None = None


class DeleteDocument(Command):
    NAME = "delete_document"
    kind: str
    tenant: str = ""
    name: str = ""
    condition: KeyCondition | None = None


class FireSchedule(Command):
    NAME = "fire_schedule"
    tenant: str
    name: str
    revision: int
    due_wall_us: int
    next_wall_us: int
    overlap: str = "skip"
    submit: Submit | None = None
    error: str = ""
    is_extra: bool = False
    dropped: int = 0
    owed_wall_us: Sequence[int] = []
    first_owed_wall_us: int = 0
    preview: str | None = None


class GrantLease(Command):
    NAME = "grant_lease"
    tenant: str
    id: str
    ttl_ms: int


class RenewLease(Command):
    NAME = "renew_lease"
    tenant: str
    id: str


class RevokeLease(Command):
    NAME = "revoke_lease"
    tenant: str
    id: str


class LockOwner(Part):
    name: str = ""
    task_id: str = ""
    epoch: int = 0


class AcquireLock(Command):
    NAME = "acquire_lock"
    tenant: str
    name: str
    owner: LockOwner
    ttl_ms: int = 0
    wait_ms: int = 0
    shared: bool = False
    order: str = "fifo"
    priority: int = 0
    policy: str = "wait"
    keep: str = "attempt"
    yields: bool = False
    gives_way: bool = False
    enclosing_owners: Sequence[str] = []


class RenewLock(Command):
    NAME = "renew_lock"
    tenant: str
    name: str
    token: int
    owner: LockOwner | None = None


class ReleaseLock(Command):
    NAME = "release_lock"
    tenant: str
    name: str
    token: int
    owner: LockOwner | None = None
    keep: bool = False


class LeaveLock(Command):
    NAME = "leave_lock"
    tenant: str
    name: str
    asked: int


class Renewal(Part):
    period: str
    timezone: str
    due_wall_us: int


class PutBudget(Command):
    NAME = "put_budget"
    tenant: str
    id: str
    limits: Mapping[str, int]
    parent: str = ""
    asks: bool = False
    condition: KeyCondition | None = None
    renewal: Renewal | None = None
    each: Mapping[str, int] = {}
    split: bool = False


class DeleteBudget(Command):
    NAME = "delete_budget"
    tenant: str
    id: str
    condition: KeyCondition | None = None


class PutQuota(Command):
    NAME = "put_quota"
    tenant: str
    id: str
    requests_per_minute: int = 0
    tokens_per_minute: int = 0
    concurrency: int = 0
    condition: KeyCondition | None = None


class DeleteQuota(Command):
    NAME = "delete_quota"
    tenant: str
    id: str
    condition: KeyCondition | None = None


class Spend(Command):
    NAME = "spend"
    task_id: str
    epoch: int
    agent_id: str
    cost: Mapping[str, int]
    idempotency_key: str = ""
    body_hash: str = ""


class ResolveConflict(Command):
    NAME = "resolve_conflict"
    tenant: str
    revision: int
    position: int
    winner: str
    loser: str = "wait"
    preview: str | None = None


class Suspend(Command):
    NAME = "suspend"
    task_id: str
    epoch: int
    agent_id: str
    name: str = ""
    prompt: str = ""
    schema: Raw | None = None
    deadline_wall_us: int = 0
    otherwise: Raw | None = None
    signal: str = ""
    checkpoint: Raw | None = None
    cost: Mapping[str, int] = {}


class GiveInput(Command):
    NAME = "give_input"
    task_id: str
    epoch: int
    value: Raw
    question: int = 0
    is_unnamed: bool = False


class SendSignal(Command):
    NAME = "send_signal"
    tenant: str
    name: str
    value: Raw


class Bid(Part):
    task_id: str
    round: int
    cost: int = 0
    start_ms: int = 0
    p90_ms: int = 0
    valid_ms: int = 0
    refusal: str = ""
    cost_nanos: int = 0


class PlaceBids(Command):
    NAME = "place_bids"
    agent_id: str
    agent_epoch: int
    bids: Sequence[Bid]


class OfferDeadline(Command):
    NAME = "offer_deadline"
    task_id: str
    deadline_wall_us: int


class TxnSubject(Part):
    key: str | None = None
    task: str | None = None
    lock: str | None = None
    budget: str | None = None


class TxnCondition(Part):
    subject: TxnSubject
    field: str
    comparison: str
    value: Raw


class GetKey(Command):
    NAME = "get_key"
    tenant: str
    key: str


class TxnStep(Part):
    put_key: PutKey | None = None
    delete_key: DeleteKey | None = None
    get_key: GetKey | None = None
    submit: Submit | None = None
    cancel: Cancel | None = None
    complete: Complete | None = None
    acquire_lock: AcquireLock | None = None
    release_lock: ReleaseLock | None = None
    spend: Spend | None = None


class Txn(Command):
    NAME = "txn"
    tenant: str
    idempotency_key: str = ""
    body_hash: str = ""
    conditions: Sequence[TxnCondition] = []
    then: Sequence[TxnStep] = []
    otherwise: Sequence[TxnStep] = []
    writer: str = ""
    settles_reads: bool = False
    sender: str = ""
    sender_epoch: int = 0
    sender_step: int = 0
    overtaken_keys: Sequence[str] = []


class StepId(Part):
    name: str
    key: str = ""
    n: int = 0


class Entry(Part):
    kind: str = "unspecified"
    called_after: int | None = None
    parent: StepId | None = None
    notes: Raw | None = None
    may_repeat: bool = False
    effects_in_doubt: Sequence[EffectInDoubt] = []


class Ask(Part):
    name: str = ""
    prompt: str = ""
    signal: str = ""
    schema: Raw | None = None
    deadline_wall_us: int = 0
    otherwise: Raw | None = None


class StepRecord(Part):
    id: StepId
    state: str = "completed"
    round: int = 0
    result: Raw | None = None
    code: str = ""
    message: str = ""
    cost: Mapping[str, int] = {}
    sleep_ms: int = 0
    retry_after_ms: int = 0
    entry: Entry | None = None
    error_details: Raw | None = None
    advances: bool = False
    until_wall_us: int = 0
    question: Ask | None = None
    cancelled_after: int = 0
    cancel_child: bool = False


class RecordSteps(Command):
    NAME = "record_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepRecord]
    reads: Mapping[str, int] = {}
    notes: Raw | None = None
    warnings: Sequence[Warning] = []
    sequence: int = 0


class BudgetShare(Part):
    least: Mapping[str, int]
    siblings: int
    spared: Mapping[str, int]


class BeginStep(Command):
    NAME = "begin_step"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    id: StepId
    round: int = 0
    quota: str = ""
    estimate: Mapping[str, int] = {}
    borrows: bool = False
    ceiling: Mapping[str, int] = {}
    enclosing: Mapping[str, int] = {}
    share: BudgetShare | None = None


class CallTasks(Command):
    NAME = "call_tasks"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    steps: Sequence[StepId]
    tasks: Sequence[TaskSpec]
    reads: Mapping[str, int] = {}
    entries: Sequence[Entry] = []
    is_graph: bool = False
    members: Sequence[TaskSpec] = []
    only_continues: bool = False


class HandBack(Part):
    code: str
    message: str
    wait_ms: int


class AwaitSteps(Command):
    NAME = "await_steps"
    task_id: str
    epoch: int
    agent_id: str
    calls_ended: int = 0
    until_cluster_us: int = 0
    needs: Mapping[str, int] = {}
    cost: Mapping[str, int] = {}
    seen_number: int | None = None
    notes: Raw | None = None
    ceiling: Mapping[str, int] = {}
    hand_back: HandBack | None = None
    least_share: Mapping[str, int] = {}


class ForgetSteps(Command):
    NAME = "forget_steps"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    checkpoint: Raw
    notes: Raw | None = None


class AnswerBudget(Command):
    NAME = "answer_budget"
    tenant: str
    id: str
    question: int = 0
    raise_by: Mapping[str, int] = {}


class SkipTime(Command):
    NAME = "skip_time"
    skip_ms: int


class BeginBlob(Command):
    NAME = "begin_blob"
    tenant: str
    sha256: str
    bytes: int


class BlobId(Part):
    tenant: str
    sha256: str
    create_revision: int


class ReportBlob(Command):
    NAME = "report_blob"
    id: BlobId
    raft_id: int
    copy: str = "on_node"


class SignalTask(Command):
    NAME = "signal_task"
    task_id: str
    name: str
    value: Raw
    idempotency_key: str = ""
    body_hash: str = ""


class Fork(Command):
    NAME = "fork"
    task_id: str
    fork_id: str
    from_step: int
    payload: Raw | None = None
    idempotency_key: str = ""
    body_hash: str = ""
    replacement: Replacement | None = None
    preview: str | None = None


class DeleteBlob(Command):
    NAME = "delete_blob"
    tenant: str
    sha256: str


class ConfirmStop(Command):
    NAME = "confirm_stop"
    task_id: str
    epoch: int
    agent_id: str


class ResetBudget(Command):
    NAME = "reset_budget"
    tenant: str
    id: str
    next_wall_us: int = 0
    condition: KeyCondition | None = None


class DeleteTask(Command):
    NAME = "delete_task"
    task_id: str


class DeleteConversation(Command):
    NAME = "delete_conversation"
    tenant: str
    id: str
    create_revision: int = 0
    force: bool = False


class UpdateConversation(Command):
    NAME = "update_conversation"
    tenant: str
    id: str
    update: ConversationUpdate | None = None
    title: str | None = None
    must_exist: bool = False
    idempotency_key: str = ""
    body_hash: str = ""


class AccountMemory(Command):
    NAME = "account_memory"
    task_id: str
    epoch: int
    decision: str
    children_bytes: int = 0
    until_cluster_us: int = 0
    cost: Mapping[str, int] = {}


class CallMap(Command):
    NAME = "call_map"
    task_id: str
    epoch: int
    agent_id: str
    generation: int
    step: StepId
    size: int
    first: int
    tasks: Sequence[TaskSpec]
    entry: Entry | None = None
    continues: StepId | None = None
    reads: Mapping[str, int] = {}
    room: int = 0


class AdvanceMap(Command):
    NAME = "advance_map"
    task_id: str
    round: int
    room: int
