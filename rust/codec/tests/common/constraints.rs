//! Samples for stopping attempts, scheduled runs and reopened tasks, which were added in machine version 11.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn confirm_stop() -> Body {
    Body::ConfirmStop(ConfirmStop { task_id: id(1), epoch: 2, agent_id: text("agent") })
}

pub fn delete_task() -> Body {
    Body::DeleteTask(codec::command::DeleteTask { task_id: vec![7; 16] })
}

pub fn reset_budget() -> Body {
    Body::ResetBudget(ResetBudget { tenant: text("t"), id: text("b"), next_wall_us: 1, condition: None })
}

pub fn replacing_bodies() -> [(&'static str, Body); 2] {
    let replacement = || Some(Replacement { value: b"{}".to_vec(), generation: 2 });
    [
        ("command_retry_replacement", Body::Retry(Retry { replacement: replacement(), ..Retry::default() })),
        ("command_fork_replacement", Body::Fork(Fork { replacement: replacement(), ..Fork::default() })),
    ]
}

pub fn samples() -> Vec<Sample> {
    let reads = || vec![KeyRead { key: text("price"), revision: 3 }];
    let task = TaskRow {
        restart_revision: 1,
        reopen_revision: 6,
        has_old_inputs: true,
        dependent_positions: Some(Positions { start: 2, end: 3 }),
        run: Some(OrderedRun { schedule: id(4), turn: 5 }),
        checkpoint_reads: reads(),
        has_forgotten_steps: true,
        held_back: HeldBack::Stopping as i32,
        ..TaskRow::default()
    };
    let tokens = |amount| vec![Amount { name: text("tokens"), amount }];
    let renewal = || Some(Renewal { period: text("day"), timezone: text("UTC"), due_wall_us: 1 });
    let steps = Some(Steps { ceiling: tokens(1), ..Steps::default() }.into());
    let hand_back = || HandBack { code: text("c"), message: text("m"), wait_ms: 1 };
    let own_writes = vec![OwnWrites { key: text("k"), before: 1, first: 2, after: 3, ..OwnWrites::default() }];
    let versioned = Steps { version: text("1"), handed_back: Some(hand_back().into()), own_writes, ..Steps::default() };
    let open = vec![OpenQuestion { has_prompt: true, ..OpenQuestion::default() }];
    let dialogue = Dialogue { questions_asked: 1, closed_signals: vec![text("s")], open, ..Dialogue::default() };
    let broadcast = codec::row::AskedQuestion { took_broadcast: true, ..Default::default() };
    let occupant = TaskRow { assigned_agent_id: text("agent"), ..TaskRow::default() };
    let rows = [
        row_sample("task_restarted", task),
        row_sample("stopping", StoppingRow { task_id: id(1), epoch: 2, until_cluster_us: 3, occupant }),
        row_sample("agent_lost_draining", AgentRow { was_draining: true, ..AgentRow::default() }),
        row_sample("bid_fraction", BidRow { cost_nanos: 5, ..BidRow::default() }),
        row_sample("task_outbid", TaskRow { declined_by: vec![text("a")], outbid: vec![text("b")], ..TaskRow::default() }),
        row_sample("agent_outranked", AgentRow { outranked_until_cluster_us: 1, ..AgentRow::default() }),
        row_sample("bid_outranked", BidRow { is_outranked: true, ..BidRow::default() }),
        row_sample("meta_restored", MetaRow { restored_revision: 1, ..MetaRow::default() }),
        row_sample("budget_renewing", BudgetRow { renewal: renewal(), previous_spent: tokens(2), ..BudgetRow::default() }),
        row_sample("task_ceiling", TaskRow { steps, ..TaskRow::default() }),
        row_sample(
            "task_handed_back",
            TaskRow { steps: Some(versioned.into()), dialogue: Some(dialogue.into()), ..TaskRow::default() },
        ),
        row_sample("task_requested_version", TaskRow { requested_version: Some(text("1")), ..TaskRow::default() }),
        row_sample("step_took_broadcast", StepRow { question: Some(broadcast.into()), ..StepRow::default() }),
        row_sample("step_arrived", StepRow { arrived_cluster_us: 1, ..StepRow::default() }),
    ];
    let tasks = vec![TaskSpec { has_priority: true, ..TaskSpec::default() }];
    let bodies = replacing_bodies().into_iter().chain([
        (
            "command_place_bids_fraction",
            Body::PlaceBids(PlaceBids { bids: vec![Bid { cost_nanos: 5, ..Bid::default() }], ..PlaceBids::default() }),
        ),
        ("command_progress_reads", Body::Progress(Progress { reads: reads(), ..Progress::default() })),
        ("command_put_budget_renewal", Body::PutBudget(PutBudget { renewal: renewal(), ..PutBudget::default() })),
        (
            "command_begin_step_ceiling",
            Body::BeginStep(BeginStep { ceiling: tokens(2), enclosing: tokens(1), ..BeginStep::default() }),
        ),
        ("command_await_steps_ceiling", Body::AwaitSteps(AwaitSteps { ceiling: tokens(2), ..AwaitSteps::default() })),
        ("command_await_steps_hand_back", Body::AwaitSteps(AwaitSteps { hand_back: Some(hand_back()), ..AwaitSteps::default() })),
        ("command_txn_writer", Body::Txn(Txn { writer: vec![1; 16], ..Txn::default() })),
        ("command_forget_steps_notes", Body::ForgetSteps(ForgetSteps { notes: b"{}".to_vec(), ..ForgetSteps::default() })),
        ("command_submit_has_priority", Body::Submit(Submit { tasks, ..Submit::default() })),
    ]);
    rows.into_iter().chain(bodies.map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body)))).collect()
}
