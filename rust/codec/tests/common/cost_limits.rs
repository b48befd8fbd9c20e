//! Samples for cost limits, which were added in machine version 9.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn limited_tasks() -> Vec<TaskSpec> {
    let sharing = Sharing { max_cost: vec![amount()], ..Sharing::default() };
    vec![TaskSpec { sharing: Some(sharing.into()), ..TaskSpec::default() }]
}

pub fn samples() -> Vec<Sample> {
    let spending = Spending {
        cost_limits: vec![BudgetId::of_task(codec::TaskId([1; 16]))],
        past_cost: vec![amount()],
        ..Spending::default()
    };
    let submit = Body::Submit(Submit { tasks: limited_tasks(), ..Submit::default() });
    vec![
        row_sample("task_spending", TaskRow { spending: Some(spending.into()), ..TaskRow::default() }),
        row_sample("cost_limit", BudgetRow { tenant: text("default"), ..BudgetRow::default() }),
        frame_sample("command_submit_max_cost", FrameKind::EntryPayload, entry(submit)),
    ]
}
