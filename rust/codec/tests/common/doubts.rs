//! Samples for effects in doubt, rejection codes and other additions of machine version 12.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;
use codec::{Outcome, Refusal};

use super::commands::entry;
use super::sample::*;

pub fn samples() -> Vec<Sample> {
    let names = vec![EffectName { name: text("pay"), key: Some(text("")) }, EffectName { name: text("send"), key: None }];
    let effects = UnlistedEffects {
        started: EffectSet { names, has_all: false },
        in_doubt: EffectSet { names: Vec::new(), has_all: true },
    };
    let call = CallTasks { entries: vec![Entry { may_repeat: true, ..Entry::default() }], ..CallTasks::default() };
    let tokens = |amount| vec![Amount { name: text("tokens"), amount }];
    let begin =
        BeginStep { share: Some(BudgetShare { least: tokens(1), siblings: 2, spared: tokens(3) }), ..BeginStep::default() };
    let wait = AwaitSteps { least_share: tokens(1), ..AwaitSteps::default() };
    let steps = Steps { least_share: tokens(1), ..Steps::default() };
    let step = codec::outcome::StepOutcome { is_share: true, ..Default::default() };
    vec![
        frame_sample("command_begin_step_share", FrameKind::EntryPayload, entry(Body::BeginStep(begin))),
        frame_sample("command_await_steps_share", FrameKind::EntryPayload, entry(Body::AwaitSteps(wait))),
        row_sample("task_least_share", TaskRow { steps: Some(steps.into()), ..TaskRow::default() }),
        row_sample("outcome_share", Outcome { step: Some(step.into()), ..Outcome::default() }),
        row_sample("task_effects", TaskRow { idle_search_cluster_us: 1, effects: Some(effects.into()), ..TaskRow::default() }),
        row_sample("outcome_reason", Outcome::refused_for(Refusal::Invalid, "/name", "a_code", &[&1, &"two"])),
        frame_sample("command_call_tasks_may_repeat", FrameKind::EntryPayload, entry(Body::CallTasks(call))),
    ]
}
