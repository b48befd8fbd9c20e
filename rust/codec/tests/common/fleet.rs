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

pub fn samples() -> Vec<Sample> {
    let names = vec![EffectName { name: text("pay"), key: None, digest: Some(text("py:1")) }];
    let effects = UnlistedEffects { in_doubt: EffectSet { names, has_all: false }, ..UnlistedEffects::default() };
    let steps = Steps { rewound_after: Some(0), ..Steps::default() };
    vec![
        frame_sample("command_call_tasks_effects_in_doubt", FrameKind::EntryPayload, entry(call_with_doubts())),
        row_sample("task_effect_digest", TaskRow { effects: Some(effects.into()), ..TaskRow::default() }),
        row_sample("task_rewound_after", TaskRow { steps: Some(steps.into()), ..TaskRow::default() }),
    ]
}
