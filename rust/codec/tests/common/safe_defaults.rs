//! Samples for the additions of machine version 15.

use codec::command::*;
use codec::frame::FrameKind;
use codec::peer::{Hello, PeerBody, PeerMessage, Proof};
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn expansion_with_doubts() -> Body {
    let effects_in_doubt = vec![EffectInDoubt { name: text("pay"), digest: text("py:1") }];
    Body::Expand(Expand { effects_in_doubt, ..Expand::default() })
}

pub fn write_of_attempt() -> Body {
    Body::Txn(Txn { sender: id(1), sender_epoch: 2, sender_step: 3, overtaken_keys: vec![text("k")], ..Txn::default() })
}

pub fn progress_with_start() -> Body {
    Body::Progress(Progress { starts_in_ms: Some(1), ..Progress::default() })
}

fn task_with_checked_writes() -> TaskRow {
    let steps = Steps {
        reads: vec![TrackedRead { is_written_below: true, ..TrackedRead::default() }],
        own_writes: vec![OwnWrites { idempotency_key: text("once"), origin: id(1), ..OwnWrites::default() }],
        refused_write: Some(RefusedWrite { key: text("k"), epoch: 2 }.into()),
        forgotten_reads: vec![TrackedRead::default()],
        ..Steps::default()
    };
    TaskRow { steps: Some(steps.into()), ..TaskRow::default() }
}

pub fn memory_decision() -> Body {
    let decision = MemoryDecision::Suspend as i32;
    let cost = vec![Amount::default()];
    Body::AccountMemory(AccountMemory { task_id: id(1), epoch: 2, decision, children_bytes: 3, until_cluster_us: 4, cost })
}

pub fn map_commands() -> Vec<Body> {
    let step = Some(StepId { name: text("gather"), key: text("k"), n: 1 });
    let page = CallMap {
        task_id: id(1),
        epoch: 2,
        agent_id: text("agent"),
        generation: 3,
        step: step.clone(),
        entry: Some(Entry::default()),
        size: 5,
        first: 4,
        tasks: vec![TaskSpec::default()],
        continues: step,
        reads: vec![KeyRead::default()],
        room: 6,
    };
    vec![Body::CallMap(page), Body::AdvanceMap(AdvanceMap { task_id: id(1), round: 2, room: 3 })]
}

fn map_samples() -> [Sample; 4] {
    let step = Some(StepId::default());
    let round = MapRow {
        step,
        map_id: id(1),
        epoch: 2,
        size: 9,
        stored: 8,
        started: 7,
        ended: 6,
        failed: 5,
        page: 4,
        dropped_cluster_us: 3,
        bytes: 10,
    };
    let page = MapPage {
        tasks: vec![TaskSpec::default()],
        entry: Some(Entry::default()),
        agent: Some(AgentRow::default()),
        step: Some(StepId::default()),
    };
    let steps = Steps {
        calls_before_wait: 1,
        awaited_graphs: vec![id(2)],
        has_lost_children: true,
        map_children: 3,
        has_deep_maps: true,
        ..Steps::default()
    };
    let map = Some(MapMembership { map_id: id(1), round: 2, passed_cost: vec![Amount::default()] }.into());
    let task = TaskRow { map, steps: Some(steps.into()), keeps_result: true, has_failed_options: true, ..TaskRow::default() };
    [
        row_sample("map", round),
        row_sample("map_page", page),
        row_sample("task_in_map", task),
        row_sample("step_map", StepRow { map_size: 1, ..StepRow::default() }),
    ]
}

fn task_with_memory_entries() -> TaskRow {
    let admission = Some(MemoryAdmission { revision: 1, children_bytes: 2, last_cluster_us: 3 });
    let wait = Some(MemoryWait { revision: 4, epoch: 5, children_bytes: 6, since_cluster_us: 7 });
    TaskRow { memory: Some(MemoryEntries { admission, wait, is_holder: true }.into()), ..TaskRow::default() }
}

pub fn owed_runs() -> Body {
    let overlap = Overlap::Owe as i32;
    Body::FireSchedule(FireSchedule {
        overlap,
        dropped: 1,
        owed_wall_us: vec![2, 3],
        first_owed_wall_us: 2,
        ..FireSchedule::default()
    })
}

pub fn previews() -> [Body; 4] {
    let preview = || Some(text("mark"));
    [
        Body::Retry(Retry { preview: preview(), ..Default::default() }),
        Body::Fork(Fork { from_step: 1, preview: preview(), ..Default::default() }),
        Body::ResolveConflict(ResolveConflict { preview: preview(), ..Default::default() }),
        Body::FireSchedule(FireSchedule { preview: preview(), ..FireSchedule::default() }),
    ]
}

pub fn lasting_drain() -> Body {
    Body::DrainAgent(DrainAgent { agent_id: text("agent"), drain: true, is_lasting: true })
}

fn operator_samples() -> [Sample; 8] {
    let [retry, fork, resolve, fire] = previews();
    let question = AskedQuestion { timed_out: true, ..AskedQuestion::default() };
    [
        frame_sample("command_retry_preview", FrameKind::EntryPayload, entry(retry)),
        frame_sample("command_fork_preview", FrameKind::EntryPayload, entry(fork)),
        frame_sample("command_resolve_conflict_preview", FrameKind::EntryPayload, entry(resolve)),
        frame_sample("command_fire_schedule_preview", FrameKind::EntryPayload, entry(fire)),
        frame_sample("command_drain_agent_lasting", FrameKind::EntryPayload, entry(lasting_drain())),
        row_sample("agent_stays_drained", AgentRow { stays_drained: true, ..Default::default() }),
        row_sample("document_recent_runs", DocumentRow { recent_task_ids: vec![id(1)], ..DocumentRow::default() }),
        row_sample("step_question_timed_out", StepRow { question: Some(question.into()), ..StepRow::default() }),
    ]
}

pub fn submit_with_reuse() -> Body {
    Body::Submit(Submit { tasks: vec![TaskSpec { reuse: text("v1"), ..TaskSpec::default() }], ..Submit::default() })
}

fn reuse_samples() -> [Sample; 3] {
    let reuse = Reuse {
        version: text("v1"),
        data_digest: id(1),
        digest: id(2),
        reused_from: id(3),
        disqualification: Disqualification::Effect.into(),
        disqualified_by: id(4),
        must_run: true,
        indirect_cost: vec![Amount::default()],
    };
    let spending = Spending { saved_by_maps: Some(Savings { hits: 1, cost: vec![Amount::default()] }), ..Spending::default() };
    [
        frame_sample("command_submit_reuse", FrameKind::EntryPayload, entry(submit_with_reuse())),
        row_sample("task_reuse", TaskRow { reuse: Some(reuse.into()), spending: Some(spending.into()), ..TaskRow::default() }),
        row_sample("reuse", ReuseRow { task_id: id(1), state: SourceState::Completed.into() }),
    ]
}

pub fn samples() -> Vec<Sample> {
    let names = vec![EffectName { name: text("pay"), key_marks: vec![1, 2], ..EffectName::default() }];
    let effects = UnlistedEffects { in_doubt: EffectSet { names, has_all: false }, ..UnlistedEffects::default() };
    let dialogue = Dialogue { change: text("changed"), times_outdated: 2, ..Dialogue::default() };
    let question = AskedQuestion { change: text("changed"), ..AskedQuestion::default() };
    let hello = Hello { has_access_control: true, demands_access_control: true, demands_proof: true, ..Hello::default() };
    let spending = Spending { deleted_cost: vec![Amount::default()], ..Spending::default() };
    let peer_sample = |name, body| frame_sample(name, FrameKind::Peer, PeerMessage { body: Some(body) });
    let others = [
        peer_sample("peer_hello_with_demands", PeerBody::Hello(hello)),
        peer_sample("peer_challenge", PeerBody::Challenge(vec![1; 32])),
        peer_sample("peer_proof", PeerBody::Proof(Proof { tags: vec![vec![2; 32]] })),
        frame_sample("command_expand_effects_in_doubt", FrameKind::EntryPayload, entry(expansion_with_doubts())),
        frame_sample("command_progress_starts_in", FrameKind::EntryPayload, entry(progress_with_start())),
        frame_sample("command_txn_of_attempt", FrameKind::EntryPayload, entry(write_of_attempt())),
        frame_sample("command_fire_schedule_owed", FrameKind::EntryPayload, entry(owed_runs())),
        row_sample(
            "document_owed",
            DocumentRow { owed_wall_us: vec![1], awaits_run: true, dropped: 2, ..DocumentRow::default() },
        ),
        row_sample("meta_disk", MetaRow { disk_bytes: 1, ..MetaRow::default() }),
        row_sample("task_deleted_cost", TaskRow { spending: Some(spending.into()), ..TaskRow::default() }),
        row_sample("task_memory_entries", task_with_memory_entries()),
        row_sample("task_checked_writes", task_with_checked_writes()),
        row_sample("task_effect_key_marks", TaskRow { effects: Some(effects.into()), ..TaskRow::default() }),
        row_sample("task_outdated_answers", TaskRow { dialogue: Some(dialogue.into()), ..TaskRow::default() }),
        row_sample("step_question_with_change", StepRow { question: Some(question.into()), ..StepRow::default() }),
    ];
    others.into_iter().chain(map_samples()).chain(reuse_samples()).chain(operator_samples()).collect()
}
