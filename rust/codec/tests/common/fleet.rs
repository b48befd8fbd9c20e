//! Samples for the additions of machine version 14.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn call_with_doubts() -> Body {
    let effects_in_doubt = vec![EffectInDoubt { name: text("pay"), digest: text("py:1") }];
    Body::CallTasks(CallTasks { entries: vec![Entry { effects_in_doubt, ..Entry::default() }], ..CallTasks::default() })
}

pub fn graph_call() -> Body {
    let members = vec![TaskSpec { name: text("member"), ..TaskSpec::default() }];
    Body::CallTasks(CallTasks { is_graph: true, members, ..CallTasks::default() })
}

pub fn refused_plan() -> Body {
    Body::Fail(Fail { refuses_plan: true, needs_new_plan: true, ..Fail::default() })
}

fn task_with_failed_plans() -> TaskRow {
    let failed = DroppedChildren { effects: EffectSet { names: Vec::new(), has_all: true }, ..DroppedChildren::default() };
    let effects = UnlistedEffects { failed_graphs: Some(failed), ..UnlistedEffects::default() };
    let refusals = PlanRefusals { count: 2, faults: text("a cycle") };
    TaskRow { effects: Some(effects.into()), plan_refusals: Some(refusals.into()), ..TaskRow::default() }
}

pub fn protected_submit() -> Body {
    let sharing = Sharing { protects_claims: Some(true), ..Sharing::default() };
    Body::Submit(Submit { tasks: vec![TaskSpec { sharing: Some(sharing.into()), ..TaskSpec::default() }], ..Submit::default() })
}

pub fn enclosed_lock_request() -> Body {
    Body::AcquireLock(AcquireLock { gives_way: true, enclosing_owners: vec![text("outer")], ..AcquireLock::default() })
}

pub fn settling_txn() -> Body {
    Body::Txn(Txn { settles_reads: true, ..Txn::default() })
}

pub fn ranked_agents() -> Body {
    let agents = vec![DirectAgent { agent_id: text("agent"), agent_epoch: 9, score: 7, full_cost: 3, yields_to: 2 }];
    Body::Assign(Assign { direct: vec![DirectType { agents, ..DirectType::default() }], ..Assign::default() })
}

fn task_on_devices() -> TaskRow {
    TaskRow { devices: 6, steps: Some(Steps { open_effects: 1, ..Steps::default() }.into()), ..TaskRow::default() }
}

fn task_with_reads() -> TaskRow {
    let read = TrackedRead {
        key: text("k"),
        revision: 1,
        from_number: 2,
        state: ReadState::Closed as i32,
        settled_number: 4,
        is_in_checkpoint: true,
        written_number: 5,
        ..TrackedRead::default()
    };
    let steps = Steps { restarted_after: 1, reads: vec![read], ..Steps::default() };
    let wanted = WantedLock { place: 5, priority: -1, gave_way: true, ..WantedLock::default() };
    let holding = Holding { wanted_lock: Some(wanted), ..Holding::default() };
    TaskRow { steps: Some(steps.into()), holding: Some(holding.into()), stale_reruns: 3, ..TaskRow::default() }
}

fn lost_claims() -> LostClaimsRow {
    LostClaimsRow {
        tenant: text("t"),
        parent_id: id(1),
        untouched: vec![text("a")],
        writer_id: id(2),
        resource: text("b"),
        is_accepted: true,
    }
}

pub fn samples() -> Vec<Sample> {
    let names = vec![EffectName { name: text("pay"), digest: Some(text("py:1")), ..EffectName::default() }];
    let effects = UnlistedEffects { in_doubt: EffectSet { names, has_all: false }, ..UnlistedEffects::default() };
    let steps = Steps { rewound_after: Some(0), ..Steps::default() };
    let wait = LockWait { gives_way: true, enclosing_owners: vec![text("outer")], is_placeholder: true, ..LockWait::default() };
    vec![
        frame_sample("command_submit_protected", FrameKind::EntryPayload, entry(protected_submit())),
        frame_sample("command_acquire_lock_enclosed", FrameKind::EntryPayload, entry(enclosed_lock_request())),
        frame_sample("command_txn_settles_reads", FrameKind::EntryPayload, entry(settling_txn())),
        row_sample("task_tracked_reads", task_with_reads()),
        frame_sample("command_assign_ranked", FrameKind::EntryPayload, entry(ranked_agents())),
        row_sample("task_on_devices", task_on_devices()),
        frame_sample("command_call_tasks_graph", FrameKind::EntryPayload, entry(graph_call())),
        frame_sample("command_fail_refused_plan", FrameKind::EntryPayload, entry(refused_plan())),
        row_sample("task_failed_plans", task_with_failed_plans()),
        row_sample("lost_claims", lost_claims()),
        row_sample("lock_placeholder", LockRow { waiting: vec![wait], ..LockRow::default() }),
        frame_sample("command_call_tasks_effects_in_doubt", FrameKind::EntryPayload, entry(call_with_doubts())),
        row_sample("task_effect_digest", TaskRow { effects: Some(effects.into()), ..TaskRow::default() }),
        row_sample("task_rewound_after", TaskRow { steps: Some(steps.into()), ..TaskRow::default() }),
    ]
}
