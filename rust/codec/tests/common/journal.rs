//! Samples of the journal of machine version 7: entries, questions, addressed signals, warnings, and retry or fork from a step.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;
use codec::{KeptEffect, Outcome, StepOutcome};

use super::commands::entry;
use super::sample::*;

fn step_id() -> StepId {
    StepId { name: text("book"), key: text("left"), n: 3 }
}

fn journal_entry() -> Entry {
    Entry {
        kind: StepKind::Question as i32,
        called_after: Some(0),
        parent: Some(step_id()),
        notes: b"{\"p\":4}".to_vec(),
        may_repeat: false,
        effects_in_doubt: Vec::new(),
    }
}

fn ask() -> Ask {
    Ask {
        name: text("approve"),
        prompt: text("Pay?"),
        signal: text("paid"),
        schema: b"{}".to_vec(),
        deadline_wall_us: 5,
        otherwise: Some(b"null".to_vec()),
    }
}

fn warnings() -> Vec<Warning> {
    vec![Warning { code: text("step_changed"), message: text("it has other arguments") }]
}

/// Returns the commands that were added together with the journal.
pub fn bodies() -> Vec<Body> {
    let (idempotency_key, body_hash) = (|| text("once"), || vec![6; 16]);
    vec![
        Body::SignalTask(SignalTask {
            task_id: id(1),
            name: text("paid"),
            value: b"3".to_vec(),
            idempotency_key: idempotency_key(),
            body_hash: body_hash(),
        }),
        Body::Fork(Fork {
            task_id: id(1),
            fork_id: id(2),
            replacement: None,
            from_step: 3,
            payload: Some(b"4".to_vec()),
            idempotency_key: idempotency_key(),
            body_hash: body_hash(),
            preview: None,
        }),
        Body::DeleteBlob(DeleteBlob { tenant: text("default"), sha256: "0f".repeat(32) }),
    ]
}

/// Returns older commands with their journal fields set, each with the name of its sample.
pub fn grown_bodies() -> [(&'static str, Body); 5] {
    let record = StepRecord {
        state: StepState::Asked as i32,
        entry: Some(journal_entry()),
        error_details: b"11".to_vec(),
        advances: true,
        until_wall_us: 13,
        question: Some(ask()),
        cancelled_after: 15,
        cancel_child: true,
        ..StepRecord::default()
    };
    let notes = || b"{\"n\":1}".to_vec();
    let record = RecordSteps { steps: vec![record], notes: notes(), warnings: warnings(), sequence: 9, ..RecordSteps::default() };
    [
        ("command_record_steps_journal", Body::RecordSteps(record)),
        ("command_call_tasks_journal", Body::CallTasks(CallTasks { entries: vec![journal_entry()], ..CallTasks::default() })),
        (
            "command_await_steps_journal",
            Body::AwaitSteps(AwaitSteps { seen_number: Some(8), notes: notes(), ..AwaitSteps::default() }),
        ),
        ("command_give_input_journal", Body::GiveInput(GiveInput { question: 4, is_unnamed: true, ..GiveInput::default() })),
        ("command_retry_from_step", Body::Retry(Retry { task_id: id(1), from_step: 4, ..Retry::default() })),
    ]
}

fn step_row() -> StepRow {
    let question = AskedQuestion {
        id: 1,
        ask: Some(ask()),
        asked_wall_us: 3,
        signal_sequence: 4,
        signal_returned: true,
        ..AskedQuestion::default()
    };
    StepRow {
        state: StepState::Open as i32,
        kind: StepKind::Signal as i32,
        called_after: 14,
        parent: Some(step_id()),
        notes: b"{}".to_vec(),
        order: 17,
        error_details: b"18".to_vec(),
        cancelled_after: Some(0),
        reopened: true,
        reopens_at_retry: true,
        question: Some(question.into()),
        ..StepRow::default()
    }
}

fn task_row() -> TaskRow {
    let steps = Steps {
        first_entry_number: 14,
        called_after_max: 15,
        record_epoch: 16,
        record_sequence: 17,
        may_clean_up: true,
        checkpoint_number: 19,
        data_version: 20,
        stale_rollbacks: 21,
        ..Steps::default()
    };
    let dialogue = Dialogue {
        open: vec![OpenQuestion { id: 1, number: 2, signal: text("paid"), deadline_wall_us: 4, ..OpenQuestion::default() }],
        shown_id: 6,
        shown_epoch: 7,
        answered_number: 8,
        queues: vec![SignalQueue { name: text("vote"), sequences: vec![9, 10] }],
        last_sequence: 10,
        queued_bytes: 11,
        ..Dialogue::default()
    };
    let (steps, dialogue) = (Some(steps.into()), Some(dialogue.into()));
    TaskRow { steps, dialogue, cancel_requested: true, has_warnings: true, forked_from: id(172), ..TaskRow::default() }
}

pub fn samples() -> Vec<Sample> {
    let kept = vec![KeptEffect { number: 1, id: Some(step_id()) }];
    let step = StepOutcome { last_number: 5, kept, kept_count: 7, ..StepOutcome::default() };
    let outcomes = vec![Outcome { step: Some(step.into()), ..Outcome::default() }];
    let woken_through = Some(WaitPosition { priority: -1, submit_revision: 2, submit_position: 3, task_id: id(4) });
    let rows = [
        row_sample("step_entry", step_row()),
        row_sample("step_index_marked", step_row().index(1)),
        row_sample("task_journal", task_row()),
        row_sample("warnings", WarningsRow { warnings: warnings() }),
        row_sample("heard", Heard { signal: text("paid"), revision: 2 }),
        row_sample("signal_waking", SignalRow { waking: true, woken_through, ..SignalRow::default() }),
        row_sample("session_outcomes_kept", ProposerOutcomes { sequences: vec![1], outcomes }),
    ];
    let commands = grown_bodies().map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body)));
    rows.into_iter().chain(commands).collect()
}
