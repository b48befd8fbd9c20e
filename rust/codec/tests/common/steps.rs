//! Samples for the features of machine version 6: steps, awaited child tasks, budget questions, and retries with new data or
//! limits.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;
use codec::{Outcome, StepOutcome};

use super::commands::{entry, task_spec};
use super::sample::*;

fn step_id() -> StepId {
    StepId { name: text("ask"), key: text("left"), n: 3 }
}

fn reads() -> Vec<KeyRead> {
    vec![KeyRead { key: text("k"), revision: 20 }]
}

fn tokens(amount: u64) -> Vec<Amount> {
    vec![Amount { name: text("tokens"), amount }]
}

pub fn bodies() -> Vec<Body> {
    let record = StepRecord {
        id: Some(step_id()),
        state: StepState::Failed as i32,
        round: 3,
        result: b"1".to_vec(),
        code: text("boom"),
        message: text("it broke"),
        cost: tokens(7),
        sleep_ms: 8,
        retry_after_ms: 9,
        ..StepRecord::default()
    };
    let (epoch, generation, agent) = (2, 4, || text("agent"));
    vec![
        Body::RecordSteps(RecordSteps {
            task_id: id(1),
            epoch,
            agent_id: agent(),
            generation,
            steps: vec![record],
            reads: reads(),
            ..RecordSteps::default()
        }),
        Body::BeginStep(BeginStep {
            task_id: id(1),
            epoch,
            agent_id: agent(),
            generation,
            id: Some(step_id()),
            round: 6,
            quota: text("openai"),
            estimate: tokens(8),
            borrows: false,
            ..BeginStep::default()
        }),
        Body::CallTasks(CallTasks {
            task_id: id(1),
            epoch,
            agent_id: agent(),
            generation,
            steps: vec![step_id()],
            tasks: vec![task_spec()],
            reads: reads(),
            ..CallTasks::default()
        }),
        Body::AwaitSteps(AwaitSteps {
            task_id: id(1),
            epoch,
            agent_id: agent(),
            calls_ended: 4,
            until_cluster_us: 5,
            needs: tokens(6),
            cost: tokens(7),
            ..AwaitSteps::default()
        }),
        Body::ForgetSteps(ForgetSteps {
            task_id: id(1),
            epoch,
            agent_id: agent(),
            generation,
            checkpoint: b"5".to_vec(),
            notes: Vec::new(),
        }),
        Body::AnswerBudget(AnswerBudget { tenant: text("default"), id: text("part"), question: 3, raise_by: tokens(4) }),
        Body::SkipTime(SkipTime { skip_ms: 1 }),
    ]
}

/// Returns older commands with their version 6 fields set, each with the name of its sample.
pub fn grown_bodies() -> [(&'static str, Body); 3] {
    [
        ("command_put_budget_asks", Body::PutBudget(PutBudget { id: text("part"), asks: true, ..PutBudget::default() })),
        (
            "command_retry_payload",
            Body::Retry(Retry { task_id: id(1), payload: Some(b"2".to_vec()), limits: Vec::new(), ..Retry::default() }),
        ),
        ("command_retry_limits", Body::Retry(Retry { task_id: id(1), payload: None, limits: tokens(3), ..Retry::default() })),
    ]
}

fn step_row() -> StepRow {
    StepRow {
        id: Some(step_id()),
        state: StepState::Called as i32,
        epoch: 3,
        revision: 4,
        wall_us: 5,
        result: b"6".to_vec(),
        error: Some(TaskError { code: text("boom"), message: text("it broke"), retryable: true }),
        until_cluster_us: 8,
        child_id: id(9),
        cost: tokens(10),
        reads: reads(),
        is_effect: true,
        ..StepRow::default()
    }
}

fn steps() -> Steps {
    let open = OpenStep {
        id: Some(step_id()),
        round: 2,
        estimate: tokens(3),
        reservation: Some(Reservation { budgets: vec![text("part")], amounts: tokens(3), revision: 4 }),
        quota: text("openai"),
        quota_revision: 6,
        starts_cluster_us: 7,
        is_running: true,
        borrows: false,
    };
    Steps {
        generation: 1,
        last_number: 2,
        count: 3,
        bytes: 4,
        calls_open: 5,
        calls_ended: 6,
        calls_awaited: 7,
        awaited_epoch: 8,
        open: vec![open],
        spent: tokens(10),
        lost: tokens(11),
        needs: tokens(12),
        reads_from_number: 13,
        ..Steps::default()
    }
}

pub fn samples() -> Vec<Sample> {
    let question = Some(BudgetQuestion { unit: text("tokens"), missing: 2, revision: 3, asked_wall_us: 4 });
    let step =
        StepOutcome { calls_ended: 1, held_back: HeldBack::Quota as i32, wait_ms: 3, cluster_us: 4, ..StepOutcome::default() };
    let outcomes = vec![Outcome { step: Some(step.into()), ..Outcome::default() }];
    let rows = [
        row_sample("step", step_row()),
        row_sample("step_index", StepIndexRow { number: 1, state: StepState::Retried as i32, ..StepIndexRow::default() }),
        row_sample("task_steps", TaskRow { steps: Some(steps().into()), call: Some(step_id().into()), ..TaskRow::default() }),
        row_sample("budget_question", BudgetRow { asks: true, question, declined: true, ..BudgetRow::default() }),
        row_sample("quota_minute", QuotaRow { minute: 13, minute_requests: 14, minute_tokens: 15, ..QuotaRow::default() }),
        row_sample("session_outcomes_step", ProposerOutcomes { sequences: vec![1], outcomes }),
    ];
    let commands = grown_bodies().map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body)));
    rows.into_iter().chain(commands).collect()
}
