//! Sample commands.

use codec::command::*;
use codec::document::DocumentKind;
use codec::frame::FrameKind;
use codec::row::{MemberRole, MemberState};
use codec::{Command, EntryPayload};

use super::sample::*;

/// Epoch of the attempt that sends the sample reports.
const EPOCH: u32 = 4;

pub fn task_spec() -> TaskSpec {
    TaskSpec {
        id: id(1),
        name: text("first"),
        parent_id: id(2),
        task_type: text("summarize"),
        payload: b"{\"a\": 1}".to_vec(),
        priority: -3,
        requirements: Some(requirements()),
        dependencies: vec![id(3), id(4)],
        on_dependency_failure: DependencyFailure::Skip as i32,
        optional: true,
        not_before_wall_us: 11,
        deadline_wall_us: 12,
        queue_ms: 13,
        run_ms: 14,
        total_ms: 15,
        retry: Some(retry()),
        idempotent: true,
        preemptible: true,
        size_hint: 16,
        labels: vec![label()],
        cost_estimate: vec![amount()],
        join: Some(Join { policy: JoinPolicy::Quorum as i32, count: 2 }),
        start: None,
        consumes: Vec::new(),
        produces: Vec::new(),
        expected_ms: 0,
        plans: false,
        ..TaskSpec::default()
    }
}

pub fn start_rules() -> StartRules {
    StartRules {
        concurrency: Some(Concurrency { key: text("licence"), max: 4 }),
        rate_limit: Some(RateLimit { key: text("api"), per_minute: 100 }),
        gang: Some(Gang { id: text("crew"), size: 3 }),
    }
}

pub fn negotiate() -> Negotiate {
    Negotiate { matter: Matter::Writes as i32, round_ms: 500, unwanted: Unwanted::Fail as i32 }
}

/// Returns a task spec that also sets the fields added after the first golden files were written.
fn new_task_spec() -> TaskSpec {
    TaskSpec { consumes: vec![text("in")], produces: vec![text("out")], expected_ms: 42, plans: true, ..task_spec() }
}

/// Returns one sample of every command.
pub fn bodies() -> Vec<Body> {
    let groups = [
        vec![Body::OpenProposer(OpenProposer { node_id: text("node-1") })],
        tasks(),
        agents(),
        attempts(),
        keys(),
        vec![Body::DrainNode(DrainNode { node_id: text("node-1"), drain: true, deadline_ms: 3_600_000 })],
        graphs(),
        leader(),
        vec![Body::Audit(Audit {
            tenant: text("default"),
            by: text("ops"),
            action: text("PUT /settings"),
            subject: text("weights"),
            detail: text("more"),
            ..Audit::default()
        })],
        members(),
        documents(),
        leases(),
        locks(),
        budgets(),
        super::steps::bodies(),
        super::blobs::bodies(),
        super::journal::bodies(),
        vec![super::constraints::confirm_stop(), super::constraints::reset_budget(), super::constraints::delete_task()],
        vec![super::conversations::delete_conversation(), super::customers::update_conversation()],
        vec![super::safe_defaults::memory_decision()],
        super::safe_defaults::map_commands(),
        vec![Body::ResolveConflict(ResolveConflict {
            tenant: text("default"),
            revision: 2,
            position: 3,
            winner: id(4),
            loser: Loser::Rollback as i32,
            preview: None,
        })],
        dialogue(),
        negotiation(),
        vec![Body::Txn(txn())],
        vec![Body::RaiseVersion(RaiseVersion { machine_version: 2 })],
    ];
    groups.into_iter().flatten().collect()
}

fn tasks() -> Vec<Body> {
    vec![
        Body::Submit(Submit {
            tenant: text("default"),
            idempotency_key: text("key"),
            body_hash: id(9),
            tasks: vec![task_spec()],
            turn: None,
        }),
        Body::Cancel(Cancel { task_id: id(1), kill: true, grace_ms: 30_000 }),
        Body::Reschedule(Reschedule {
            task_id: id(1),
            exclude_agents: vec![text("agent")],
            priority: Some(-1),
            not_before_wall_us: Some(7),
        }),
        Body::Retry(Retry { task_id: id(1), ..Retry::default() }),
    ]
}

fn agents() -> Vec<Body> {
    vec![
        Body::RegisterAgent(RegisterAgent {
            agent_id: text("agent"),
            node_id: text("node-1"),
            capabilities: vec![Amount { name: text("nlp"), amount: 8_000 }],
            resources: vec![amount()],
            labels: vec![label()],
            task_types: vec![text("summarize")],
            version: text("1.2"),
            via_node_id: text("node-2"),
            prefetch: 0,
            process: Vec::new(),
            request: Vec::new(),
            defaults: Vec::new(),
        }),
        Body::LeaveAgent(LeaveAgent { agent_id: text("agent") }),
        Body::ResetAgent(ResetAgent { agent_id: text("agent") }),
        Body::DrainAgent(DrainAgent { agent_id: text("agent"), drain: true, is_lasting: false }),
    ]
}

/// Returns the commands with which an agent reports on an attempt.
fn attempts() -> Vec<Body> {
    let log = vec![LogLine { wall_us: 1, level: text("info"), text: text("line") }];
    vec![
        Body::Start(Start { task_id: id(1), epoch: EPOCH, agent_id: text("agent") }),
        Body::Progress(Progress {
            task_id: id(1),
            epoch: EPOCH,
            agent_id: text("agent"),
            progress_bp: Some(5_000),
            message: text("half"),
            checkpoint: Some(b"{}".to_vec()),
            log,
            sequence: 0,
            reads: Vec::new(),
            starts_in_ms: None,
        }),
        Body::Complete(Complete {
            task_id: id(1),
            epoch: EPOCH,
            agent_id: text("agent"),
            result: b"[1]".to_vec(),
            cost: vec![amount()],
            quality_bp: Some(9_000),
            ..Complete::default()
        }),
        Body::Fail(Fail {
            task_id: id(1),
            epoch: EPOCH,
            agent_id: text("agent"),
            code: text("boom"),
            message: text("it broke"),
            retryable: true,
            retry_after_ms: Some(100),
            cost: vec![amount()],
            ..Fail::default()
        }),
    ]
}

fn keys() -> Vec<Body> {
    vec![
        Body::PutKey(PutKey {
            tenant: text("default"),
            key: text("k"),
            value: b"1".to_vec(),
            lease: String::new(),
            condition: Some(KeyCondition::Revision(5)),
        }),
        Body::DeleteKey(DeleteKey { tenant: text("default"), key: text("k"), condition: Some(KeyCondition::Absent(true)) }),
    ]
}

/// Returns the commands with which a running task adds tasks to its graph.
fn graphs() -> Vec<Body> {
    vec![
        Body::Expand(Expand {
            task_id: id(1),
            epoch: EPOCH,
            agent_id: text("agent"),
            tasks: vec![new_task_spec()],
            join: Some(Join { policy: JoinPolicy::Any as i32, count: 0 }),
            idempotency_key: text("key"),
            body_hash: id(9),
            effects_in_doubt: Vec::new(),
        }),
        Body::Plan(Plan {
            complete: Some(Complete { task_id: id(1), epoch: EPOCH, agent_id: text("agent"), ..Complete::default() }),
            tasks: vec![new_task_spec()],
            join: Some(Join { policy: JoinPolicy::Any as i32, count: 0 }),
        }),
    ]
}

/// Returns the commands that only the leader proposes.
fn leader() -> Vec<Body> {
    let assignment = Assignment {
        task_id: id(1),
        epoch: 3,
        agent_id: text("agent"),
        agent_epoch: 9,
        terms: vec![1, -2, 3],
        ..Assignment::default()
    };
    vec![
        Body::Assign(Assign { items: vec![assignment], ..Assign::default() }),
        Body::Expire(Expire {
            tasks: vec![ExpiredTask { task_id: id(1), epoch: EPOCH, reason: ExpireReason::RunTimeout as i32 }],
            agents: vec![ExpiredAgent { agent_id: text("agent"), agent_epoch: 9 }],
            drained_nodes: vec![text("node-1")],
            shared: Vec::new(),
        }),
        Body::Retention(Retention {
            task_ids: vec![id(1)],
            idempotency_keys: vec![b"key".to_vec()],
            events_below_revision: 100,
            events_max: 50,
            agent_ids: vec![text("agent")],
            ..Retention::default()
        }),
        Body::HashCheck(HashCheck { index: 4_096, hash: id(7), verify: 0 }),
        Body::ClockAdvance(ClockAdvance {}),
        Body::Revoke(Revoke {
            items: vec![Revocation {
                task_id: id(1),
                epoch: 3,
                agent_id: text("agent"),
                reason: RevokeReason::Rebalanced as i32,
            }],
        }),
        Body::Forecast(Forecast { tasks: vec![LateTask { task_id: id(1), epoch: 3, ends_in_ms: 500, graph_ends_in_ms: 900 }] }),
    ]
}

fn members() -> Vec<Body> {
    vec![
        Body::FenceMember(FenceMember { node_id: text("node-4"), reason: text("another hash") }),
        Body::AddMember(AddMember {
            node_id: text("node-4"),
            address: text("host:5003"),
            role: MemberRole::Learner as i32,
            alive: vec![1, 2],
        }),
        Body::RemoveMember(RemoveMember { node_id: text("node-4"), alive: vec![1, 2] }),
        Body::ReplaceMember(ReplaceMember { node_id: text("node-4"), address: text("host:5003"), alive: vec![1, 2] }),
        Body::AdmitMember(AdmitMember { node_id: text("node-4"), raft_id: 4, retires: 3 }),
        Body::SettleMember(SettleMember {
            node_id: text("node-4"),
            raft_id: 4,
            state: MemberState::Leaving as i32,
            role: MemberRole::Learner as i32,
        }),
        Body::SwapVoter(SwapVoter { learner: text("node-4"), voter: text("node-1") }),
    ]
}

fn documents() -> Vec<Body> {
    vec![
        Body::PutDocument(PutDocument {
            kind: DocumentKind::Schedule as i32,
            tenant: text("default"),
            name: text("nightly"),
            value: b"{}".to_vec(),
            next_wall_us: 5,
            paused: None,
            condition: Some(KeyCondition::Revision(6)),
        }),
        Body::DeleteDocument(DeleteDocument {
            kind: DocumentKind::Pause as i32,
            tenant: text("default"),
            name: text("nightly"),
            condition: Some(KeyCondition::Absent(true)),
        }),
        Body::FireSchedule(FireSchedule {
            dropped: 0,
            owed_wall_us: Vec::new(),
            first_owed_wall_us: 0,
            tenant: text("default"),
            name: text("nightly"),
            revision: 3,
            due_wall_us: 4,
            next_wall_us: 5,
            overlap: Overlap::Queue as i32,
            submit: Some(Submit { tenant: text("default"), tasks: vec![task_spec()], ..Submit::default() }),
            error: String::new(),
            is_extra: false,
            preview: None,
        }),
    ]
}

fn leases() -> Vec<Body> {
    vec![
        Body::GrantLease(GrantLease { tenant: text("default"), id: text("worker"), ttl_ms: 5_000 }),
        Body::RenewLease(RenewLease { tenant: text("default"), id: text("worker") }),
        Body::RevokeLease(RevokeLease { tenant: text("default"), id: text("worker") }),
    ]
}

fn locks() -> Vec<Body> {
    vec![
        Body::AcquireLock(AcquireLock {
            tenant: text("default"),
            name: text("door"),
            owner: Some(lock_owner()),
            ttl_ms: 4,
            wait_ms: 5,
            shared: true,
            order: LockOrder::Priority as i32,
            priority: -8,
            policy: LockPolicy::Wound as i32,
            ..AcquireLock::default()
        }),
        Body::RenewLock(RenewLock { tenant: text("default"), name: text("door"), token: 3, owner: Some(lock_owner()) }),
        Body::ReleaseLock(ReleaseLock {
            tenant: text("default"),
            name: text("door"),
            token: 3,
            owner: Some(lock_owner()),
            keep: false,
        }),
        Body::LeaveLock(LeaveLock { tenant: text("default"), name: text("door"), asked: 3 }),
    ]
}

fn budgets() -> Vec<Body> {
    vec![
        Body::PutBudget(PutBudget {
            tenant: text("default"),
            id: text("part"),
            limits: vec![amount()],
            parent: text("whole"),
            asks: false,
            condition: Some(KeyCondition::Revision(7)),
            ..PutBudget::default()
        }),
        Body::DeleteBudget(DeleteBudget { tenant: text("default"), id: text("part"), condition: None }),
        Body::PutQuota(PutQuota {
            tenant: text("default"),
            id: text("openai"),
            requests_per_minute: 3,
            tokens_per_minute: 4,
            concurrency: 5,
            condition: Some(KeyCondition::Absent(true)),
        }),
        Body::DeleteQuota(DeleteQuota { tenant: text("default"), id: text("openai"), condition: None }),
        Body::Spend(Spend {
            task_id: id(1),
            epoch: EPOCH,
            agent_id: text("agent"),
            cost: vec![amount()],
            idempotency_key: text("key"),
            body_hash: id(6),
        }),
    ]
}

/// Returns the commands for questions, answers and signals.
fn dialogue() -> Vec<Body> {
    vec![
        Body::Suspend(Suspend {
            task_id: id(1),
            epoch: 2,
            agent_id: text("agent"),
            name: text("approve"),
            prompt: text("Pay?"),
            schema: b"{}".to_vec(),
            deadline_wall_us: 7,
            otherwise: Some(b"false".to_vec()),
            signal: text("paid"),
            checkpoint: Some(b"1".to_vec()),
            cost: vec![amount()],
        }),
        Body::GiveInput(GiveInput { task_id: id(1), epoch: 2, value: b"true".to_vec(), ..GiveInput::default() }),
        Body::SendSignal(SendSignal { tenant: text("default"), name: text("paid"), value: b"1".to_vec() }),
    ]
}

fn negotiation() -> Vec<Body> {
    vec![
        Body::PlaceBids(PlaceBids {
            agent_id: text("agent"),
            agent_epoch: 2,
            bids: vec![Bid {
                cost_nanos: 0,
                task_id: id(1),
                round: 2,
                cost: 3,
                start_ms: 4,
                p90_ms: 5,
                valid_ms: 6,
                refusal: text("busy"),
            }],
        }),
        Body::OfferDeadline(OfferDeadline { task_id: id(1), deadline_wall_us: 2 }),
    ]
}

fn txn() -> Txn {
    let (tenant, key) = (text("default"), text("k"));
    let put = PutKey { tenant: tenant.clone(), key: key.clone(), value: b"1".to_vec(), lease: text("worker"), condition: None };
    let steps = vec![
        TxnStep::Put(put),
        TxnStep::Delete(DeleteKey { tenant: tenant.clone(), key: key.clone(), condition: None }),
        TxnStep::Get(GetKey { tenant: tenant.clone(), key: key.clone() }),
        TxnStep::Submit(Submit { tenant: tenant.clone(), tasks: vec![task_spec()], ..Submit::default() }),
        TxnStep::Cancel(Cancel { task_id: id(1), kill: true, grace_ms: 2 }),
        TxnStep::Complete(Complete { task_id: id(1), epoch: 2, agent_id: text("agent"), ..Complete::default() }),
        TxnStep::Acquire(AcquireLock { tenant: tenant.clone(), name: text("l"), ttl_ms: 3, ..AcquireLock::default() }),
        TxnStep::Release(ReleaseLock { tenant: tenant.clone(), name: text("l"), token: 4, owner: None, keep: false }),
        TxnStep::Reserve(Spend { task_id: id(1), epoch: 2, agent_id: text("agent"), ..Spend::default() }),
    ];
    let subjects = [TxnSubject::Key(key), TxnSubject::Task(id(1)), TxnSubject::Lock(text("l")), TxnSubject::Budget(text("b"))];
    let condition = |subject| TxnCondition {
        subject: Some(subject),
        field: text("revision"),
        comparison: Comparison::Greater as i32,
        value: b"7".to_vec(),
    };
    Txn {
        tenant,
        idempotency_key: text("once"),
        body_hash: id(3),
        conditions: subjects.into_iter().map(condition).collect(),
        then: steps.into_iter().map(|step| TxnOperation { step: Some(step) }).collect(),
        otherwise: vec![TxnOperation::default()],
        ..Txn::default()
    }
}

pub fn entry(body: Body) -> EntryPayload {
    let command = Command { proposer: 1 << 60, sequence: 2, resolved_below: 1, term: 3, body: Some(body) };
    EntryPayload { cluster_us: 1_000_000, wall_us: 1_700_000_000_000_000, seed: u64::MAX - 1, commands: vec![command] }
}

/// Returns samples of commands that have gained fields since their first golden file was written.
pub fn grown_commands() -> Vec<Sample> {
    let check = Body::HashCheck(HashCheck { index: 4_096, hash: id(7), verify: 8 });
    let spec = TaskSpec { start: Some(start_rules().into()), ..task_spec() };
    let submit = Body::Submit(Submit { tenant: text("default"), tasks: vec![spec], ..Submit::default() });
    let clone = Assignment { task_id: id(1), epoch: 3, agent_id: text("agent"), clone: true, ..Assignment::default() };
    let instead = Assignment { agent_id: text("agent"), terms: vec![1, -2], instead_of: text("other"), ..Assignment::default() };
    let assign = Body::Assign(Assign { items: vec![instead], ..Assign::default() });
    let ahead = Assignment { task_id: id(1), epoch: 3, agent_id: text("agent"), ahead: true, ..Assignment::default() };
    let register = Body::RegisterAgent(RegisterAgent { agent_id: text("agent"), prefetch: 1, ..RegisterAgent::default() });
    let process = Body::RegisterAgent(RegisterAgent { process: id(101), request: id(102), ..RegisterAgent::default() });
    let sequence = Body::Progress(Progress { task_id: id(1), epoch: 2, sequence: 8, ..Progress::default() });
    let agents = vec![DirectAgent { agent_id: text("agent"), agent_epoch: 9, ..DirectAgent::default() }];
    let direct = vec![DirectType { task_type: text("summarize"), agents, ..DirectType::default() }];
    let reads = vec![KeyRead { key: text("k"), revision: 20 }];
    let complete = Body::Complete(Complete { task_id: id(1), epoch: 2, agent_id: text("agent"), reads, ..Complete::default() });
    let sharing = Sharing {
        reads: vec![text("doc:*")],
        writes: vec![text("doc:1")],
        rule: Some(ConflictRule { policy: ConflictPolicy::Custom as i32, prefer: 1, loser: 2 }),
        ..Sharing::default()
    };
    let claiming = TaskSpec { sharing: Some(sharing.into()), predicted_ms: 51, ..TaskSpec::default() };
    let claims = Body::Submit(Submit { tenant: text("default"), tasks: vec![claiming], ..Submit::default() });
    let sharing = Sharing { negotiate: Some(negotiate()), ..Sharing::default() };
    let negotiated = TaskSpec { sharing: Some(sharing.into()), ..TaskSpec::default() };
    let negotiated = Body::Submit(Submit { tasks: vec![negotiated], ..Submit::default() });
    vec![
        frame_sample(
            "command_assign_ahead",
            FrameKind::EntryPayload,
            entry(Body::Assign(Assign { items: vec![ahead], ..Assign::default() })),
        ),
        frame_sample("command_register_agent_prefetch", FrameKind::EntryPayload, entry(register)),
        frame_sample("command_register_agent_process", FrameKind::EntryPayload, entry(process)),
        frame_sample("command_progress_sequence", FrameKind::EntryPayload, entry(sequence)),
        frame_sample(
            "command_assign_direct",
            FrameKind::EntryPayload,
            entry(Body::Assign(Assign { direct, ..Assign::default() })),
        ),
        frame_sample("command_complete_reads", FrameKind::EntryPayload, entry(complete)),
        frame_sample("command_submit_claims", FrameKind::EntryPayload, entry(claims)),
        frame_sample("command_submit_negotiate", FrameKind::EntryPayload, entry(negotiated)),
        frame_sample("command_assign_instead_of", FrameKind::EntryPayload, entry(assign)),
        frame_sample(
            "command_assign_clone",
            FrameKind::EntryPayload,
            entry(Body::Assign(Assign { items: vec![clone], ..Assign::default() })),
        ),
        frame_sample("command_hash_check_verify", FrameKind::EntryPayload, entry(check)),
        frame_sample("command_submit_start", FrameKind::EntryPayload, entry(submit)),
    ]
}

pub fn command_samples() -> Vec<Sample> {
    let sample = |body: Body| frame_sample(&format!("command_{}", body.name()), FrameKind::EntryPayload, entry(body));
    bodies().into_iter().map(sample).collect()
}
