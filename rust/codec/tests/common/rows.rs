//! Samples of rows of the state store.

use codec::command::*;
use codec::row::*;
use codec::{LockLink, LockOutcome, Outcome};

use super::sample::*;

fn task_row() -> TaskRow {
    TaskRow {
        tenant: text("default"),
        name: text("first"),
        parent_id: id(2),
        task_type: text("summarize"),
        dependencies: vec![id(3)],
        priority: -1,
        requirements: Some(requirements()),
        not_before_wall_us: 16,
        deadline_wall_us: 17,
        queue_ms: 18,
        run_ms: 19,
        total_ms: 20,
        retry: Some(retry()),
        labels: vec![label()],
        on_dependency_failure: DependencyFailure::Run as i32,
        optional: true,
        idempotent: true,
        preemptible: true,
        size_hint: 27,
        join: Some(Join { policy: JoinPolicy::Any as i32, count: 1 }),
        submit_revision: 29,
        submit_position: 30,
        body_hash: id(31),
        payload_bytes: 50,
        cost_estimate: vec![amount()],
        start: None,
        parent_epoch: 0,
        consumes: Vec::new(),
        produces: Vec::new(),
        expected_ms: 0,
        plans: false,
        ..task_progress()
    }
}

/// Returns a task row with the fields that change after the task is submitted.
fn task_progress() -> TaskRow {
    TaskRow {
        status: Status::Running as i32,
        assigned_agent_id: text("agent"),
        created_wall_us: 7,
        started_wall_us: 8,
        completed_wall_us: 9,
        retry_count: 12,
        epoch: 13,
        revision: 14,
        error: Some(TaskError { code: text("boom"), message: text("it broke"), retryable: true }.into()),
        progress_bp: 33,
        progress_message: text("half"),
        created_cluster_us: 35,
        ready_cluster_us: 36,
        assigned_cluster_us: 37,
        started_cluster_us: 38,
        delayed_until_cluster_us: 39,
        grace_until_cluster_us: 40,
        failures: 41,
        attempts: 42,
        lost_agents: vec![text("lost")],
        excluded_agents: vec![text("excluded")],
        open_dependencies: 45,
        children: 46,
        children_completed: 47,
        children_ended: 48,
        children_failed: 49,
        result_bytes: 51,
        score_terms: vec![-5, 2],
        timeline: vec![TimelineEvent {
            kind: EventKind::TaskAssigned as i32,
            wall_us: 1,
            revision: 2,
            epoch: 3,
            agent_id: text("agent"),
            reason: text("why"),
        }],
        cost: vec![amount()],
        has_checkpoint: true,
        finished_by: text("agent"),
        finished_epoch: 58,
        assigned_agent_epoch: 59,
        moved_cluster_us: 0,
        clone_id: Vec::new(),
        clone_of: Vec::new(),
        instead_of: text(""),
        ahead_agent_id: text(""),
        ..TaskRow::default()
    }
}

fn event_row() -> EventRow {
    let event = Event {
        kind: EventKind::KeyPut as i32,
        id: id(1),
        tenant: text("default"),
        status: Status::Completed as i32,
        epoch: 5,
        agent_id: text("agent"),
        progress_bp: 7,
        task_type: text("summarize"),
        parent_id: id(2),
        labels: vec![label()],
        value: b"1".to_vec(),
        key_version: 12,
        create_revision: 13,
        lock: None,
        ..Event::default()
    };
    EventRow { events: vec![event], wall_us: 2, counts: Vec::new() }
}

fn lock_event() -> Event {
    Event { kind: EventKind::LockTaken as i32, lock: Some(Box::new(lock_hold())), ..Event::default() }
}

fn lock_row() -> LockRow {
    let wait = LockWait {
        owner: Some(lock_owner()),
        shared: true,
        ttl_ms: 3,
        until_cluster_us: 4,
        since: 5,
        asked: 6,
        place: 7,
        priority: -8,
        ..LockWait::default()
    };
    LockRow { holders: vec![lock_hold()], waiting: vec![wait], revision: 3 }
}

fn lock_outcome() -> Outcome {
    let circle = vec![LockLink { owner: Some(lock_owner()), wants: text("door") }];
    let lock = LockOutcome { token: 1, expires_in_ms: 2, asked: 3, holder: Some(lock_hold()), circle };
    Outcome { lock: Some(Box::new(lock)), ..Outcome::default() }
}

fn agent_row() -> AgentRow {
    AgentRow {
        was_draining: false,
        defaults: Vec::new(),
        outranked_until_cluster_us: 0,
        node_id: text("node-1"),
        agent_epoch: 2,
        capabilities: vec![amount()],
        resources: vec![amount()],
        labels: vec![label()],
        task_types: vec![text("summarize")],
        version: text("1.2"),
        status: AgentStatus::Draining as i32,
        registered_wall_us: 9,
        revision: 10,
        completed: 11,
        failed: 12,
        leases_lost: 13,
        changed_wall_us: 14,
        reset_revision: 0,
        prefetch: 0,
        bid_gap_bp: 0,
        losses_cluster_us: Vec::new(),
        cordoned_until_cluster_us: 0,
        cordons: 0,
        process: Vec::new(),
        request: Vec::new(),
        isolates: Vec::new(),
        stays_drained: false,
    }
}

fn meta_row() -> MetaRow {
    MetaRow {
        applied_index: 1,
        applied_term: 2,
        configuration: Some(configuration()),
        revision: 4,
        cluster_us: 5,
        wall_us: 6,
        hash: id(7),
        machine_version: 8,
        cluster_id: 9,
        events_first_revision: 10,
        tasks_submitted: 11,
        tasks_forgotten: 12,
        tasks_by_status: (1..=13).collect(),
        idempotency_rows: 14,
        ended_bytes: 15,
        documents: 0,
        key_history_from: 0,
        audits: 0,
        groups_from: 0,
        restored_revision: 0,
        disk_bytes: 0,
    }
}

fn audit_row() -> AuditRow {
    AuditRow {
        tenant: text("default"),
        by: text("ops"),
        action: text("PUT /settings"),
        subject: text("weights"),
        detail: text("more"),
        wall_us: 6,
        revision: 7,
        ..AuditRow::default()
    }
}

fn budget_row() -> BudgetRow {
    let unit = BudgetUnit { name: text("tokens"), limit: 1, reserved: 2, spent: 3, since_revision: 4 };
    BudgetRow { units: vec![unit], parent: text("whole"), revision: 3, create_revision: 4, version: 5, ..BudgetRow::default() }
}

fn quota_row() -> QuotaRow {
    QuotaRow {
        requests_per_minute: 1,
        tokens_per_minute: 2,
        concurrency: 3,
        running: 4,
        requests_used: 5,
        tokens_used: 6,
        used_cluster_us: 7,
        closed_until_cluster_us: 8,
        wake_cluster_us: 9,
        revision: 10,
        create_revision: 11,
        version: 12,
        ..QuotaRow::default()
    }
}

fn allowed_row() -> TaskRow {
    let reservation = Reservation { budgets: vec![text("part"), text("whole")], amounts: vec![amount()], revision: 3 };
    TaskRow {
        admitted: true,
        reservation: Some(reservation.into()),
        quota: text("openai"),
        quota_revision: 122,
        ..TaskRow::default()
    }
}

fn negotiation_row() -> NegotiationRow {
    let bid = BidRow {
        cost_nanos: 0,
        is_outranked: false,
        agent_id: text("agent"),
        agent_epoch: 2,
        round: 3,
        cost: 4,
        start_ms: 5,
        p90_ms: 6,
        valid_until_cluster_us: 7,
        refusal: text("busy"),
        forfeited: text("late"),
        trust_bp: 10,
    };
    NegotiationRow {
        terms: Some(super::commands::negotiate()),
        subject: text("doc:1"),
        round: 3,
        until_cluster_us: 4,
        called: vec![text("agent")],
        bids: vec![bid],
        wants_offer: true,
        offers_wall_us: vec![8, 300],
        awarded: 1,
        why: text("the cheapest"),
        opened_wall_us: 11,
        ended_wall_us: 12,
        revision: 13,
        ran_ms: 14,
    }
}

fn conflict_row() -> ConflictRow {
    ConflictRow {
        kind: ConflictKind::State as i32,
        subject: text("state/k"),
        parties: vec![ConflictParty { task_id: id(1), epoch: 2, name: text("agent") }],
        expected: text("revision 1"),
        found: text("revision 2"),
        rule: Some(ConflictRule { policy: ConflictPolicy::RollbackRetry as i32, ..ConflictRule::default() }),
        winner: 1,
        why: text("why"),
        undone: vec![text("the attempt")],
        revision: 10,
        wall_us: 11,
        resolved_revision: 12,
        open: true,
    }
}

pub fn row_samples() -> Vec<Sample> {
    [scheduling_samples(), shared_samples()].into_iter().flatten().collect()
}

/// Returns sample rows for tasks, agents and cluster members.
fn scheduling_samples() -> Vec<Sample> {
    let member = MemberRow {
        raft_id: 1,
        address: text("host:5000"),
        drain: DrainState::Draining as i32,
        drain_until_cluster_us: 4,
        revision: 5,
        ..MemberRow::default()
    };
    let joining = MemberRow {
        role: MemberRole::Learner as i32,
        state: MemberState::Joining as i32,
        replaces: vec![7, 8],
        ..member.clone()
    };
    let moved = TaskRow { start: Some(super::commands::start_rules().into()), moved_cluster_us: 71, ..task_row() };
    let question =
        Question { name: text("approve"), prompt: text("Pay?"), signal: text("paid"), deadline_wall_us: 4, asked_wall_us: 5 };
    let heard = vec![Heard { signal: text("paid"), revision: 2 }];
    let dialogue = Some(Dialogue { question: Some(question), asked_epoch: 2, answers: 3, heard, ..Dialogue::default() });
    vec![
        row_sample("task_dialogue", TaskRow { dialogue: dialogue.map(Box::new), negotiated: true, ..TaskRow::default() }),
        row_sample("signal", SignalRow { revision: 1, sent_cluster_us: 2, waking: true, ..SignalRow::default() }),
        row_sample("negotiation", negotiation_row()),
        row_sample("agent_bids", AgentRow { bid_gap_bp: 40, ..AgentRow::default() }),
        row_sample("meta", meta_row()),
        row_sample("meta_documents", MetaRow { documents: 16, ..meta_row() }),
        row_sample("task", task_row()),
        row_sample("task_start", moved),
        row_sample(
            "task_added",
            TaskRow {
                parent_epoch: 80,
                consumes: vec![text("in")],
                produces: vec![text("out")],
                expected_ms: 83,
                plans: true,
                ..task_row()
            },
        ),
        row_sample("task_clone", TaskRow { clone_id: id(72), clone_of: id(73), ..task_row() }),
        row_sample("task_instead_of", TaskRow { score_terms: vec![1, 2], instead_of: text("other"), ..TaskRow::default() }),
        row_sample("agent", agent_row()),
        row_sample("task_ahead", TaskRow { ahead_agent_id: text("agent"), ..TaskRow::default() }),
        row_sample("agent_prefetch", AgentRow { prefetch: 1, ..AgentRow::default() }),
        row_sample("agent_cordoned", {
            let losses_cluster_us = vec![50, 51];
            AgentRow { losses_cluster_us, cordoned_until_cluster_us: 52, cordons: 1, ..AgentRow::default() }
        }),
        row_sample("agent_process", AgentRow { process: id(101), request: id(102), ..AgentRow::default() }),
        row_sample("agent_isolates", AgentRow { isolates: id(103), ..AgentRow::default() }),
        row_sample("task_losses", {
            TaskRow { progress_sequence: 150, losses: 2, confirm_start: true, suspect: true, ..TaskRow::default() }
        }),
        row_sample("agent_reset", AgentRow { reset_revision: 30, ..AgentRow::default() }),
        row_sample("member", member),
        row_sample("member_joining", joining),
        row_sample("member_fenced", MemberRow { fenced: true, ..MemberRow::default() }),
        row_sample("meta_audits", MetaRow { audits: 41, ..MetaRow::default() }),
        row_sample("task_late", TaskRow { expected_late: true, ..TaskRow::default() }),
    ]
}

/// Returns sample rows for shared state: proposers, keys, documents, budgets and locks, and their events and audit records.
fn shared_samples() -> Vec<Sample> {
    let proposer = ProposerRow { node_id: text("node-1"), resolved_below: 2, opened_revision: 3, retired: true };
    let document = DocumentRow {
        owed_wall_us: Vec::new(),
        awaits_run: false,
        dropped: 0,
        value: b"{}".to_vec(),
        revision: 2,
        create_revision: 3,
        version: 4,
        next_wall_us: 5,
        last_wall_us: 6,
        last_task_id: id(7),
        last_error: String::new(),
        paused: false,
        recent_task_ids: Vec::new(),
    };
    vec![
        row_sample("audit", audit_row()),
        row_sample("crowd", AdmissionBacklogRow { since_cluster_us: 1 }),
        row_sample("dependents", DependentsRow { ended_cluster_us: 1, ended_revision: 2, next: id(3) }),
        row_sample("direct", {
            let agents = vec![DirectAgent { agent_id: text("agent"), agent_epoch: 3, ..DirectAgent::default() }];
            DirectRow { term: 1, seen_cluster_us: 2, agents, alike_until_cluster_us: 4 }
        }),
        row_sample("session", proposer),
        row_sample("session_outcomes", ProposerOutcomes { sequences: vec![1, 300], outcomes: vec![outcome(), outcome()] }),
        row_sample("key", KeyRow { value: b"1".to_vec(), revision: 2, create_revision: 3, version: 4, ..KeyRow::default() }),
        row_sample("event_of_key", {
            let event = Event { kind: EventKind::KeyPut as i32, replaced: 20, lease: text("worker"), ..Event::default() };
            EventRow { events: vec![event], wall_us: 2, counts: Vec::new() }
        }),
        row_sample("meta_raised", MetaRow { machine_version: 2, key_history_from: 40, ..MetaRow::default() }),
        row_sample("meta_groups", MetaRow { machine_version: 10, groups_from: 42, ..MetaRow::default() }),
        row_sample("event_of_entry", EventRow { events: vec![Event::default(); 3], wall_us: 2, counts: vec![2, 0, 1] }),
        row_sample("task_small_values", TaskRow { payload: b"{}".to_vec(), result: b"1".to_vec(), ..TaskRow::default() }),
        row_sample("key_past", KeyRow { lease: text("worker"), replaced_revision: 5, ..KeyRow::default() }),
        row_sample("document_schedule_error", DocumentRow { last_error: text("there is no template"), ..document.clone() }),
        row_sample("document", document),
        row_sample("idempotency", IdempotencyRow { body_hash: id(1), outcome: Some(outcome()), created_cluster_us: 3 }),
        row_sample("event", event_row()),
        row_sample("budget", budget_row()),
        row_sample("quota", quota_row()),
        row_sample("task_allowance", allowed_row()),
        row_sample("task_conflict", TaskRow { conflict_revision: 120, conflict_position: 121, ..TaskRow::default() }),
        row_sample("conflict", conflict_row()),
        row_sample("lease", LeaseRow { ttl_ms: 1, expires_cluster_us: 2, revision: 3, create_revision: 4, ending: false }),
        row_sample("lease_ending", LeaseRow { ending: true, ..LeaseRow::default() }),
        row_sample("lock", lock_row()),
        row_sample("event_lock", EventRow { events: vec![lock_event()], wall_us: 2, counts: Vec::new() }),
        row_sample("session_outcomes_lock", ProposerOutcomes { sequences: vec![1], outcomes: vec![lock_outcome()] }),
    ]
}
