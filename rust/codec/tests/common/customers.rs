//! Samples for the additions of machine version 13.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn submit_with_warning() -> Body {
    let warnings = vec![Warning { code: text("value_changed"), message: text("a zone is lost") }];
    Body::Submit(Submit { tasks: vec![TaskSpec { warnings, ..TaskSpec::default() }], ..Submit::default() })
}

pub fn samples() -> Vec<Sample> {
    let each = || vec![Amount { name: text("tokens"), amount: 1 }];
    let units = vec![BudgetUnit { name: text("tokens"), limit: 2, since_revision: 3, ..BudgetUnit::default() }];
    let renewal = Some(Renewal { period: text("day"), timezone: text("UTC"), due_wall_us: 4 });
    let terms = ChildTerms { revision: 5, units, asks: true, renewal, first_each: each() };
    let paid = EffectSet { names: vec![EffectName { name: text("pay"), key: None }], has_all: false };
    let dropped = Some(DroppedChildren { effects: paid, unclaimed: vec![6], has_unclaimable: true, is_forgotten: true });
    let effects = Some(UnlistedEffects { dropped, ..UnlistedEffects::default() }.into());
    vec![
        row_sample("task_dropped_effects", TaskRow { effects, ..TaskRow::default() }),
        row_sample("budget_terms", BudgetRow { terms: Some(terms.into()), based_on: each(), ..BudgetRow::default() }),
        frame_sample("command_submit_warnings", FrameKind::EntryPayload, entry(submit_with_warning())),
        row_sample("step_rewound", StepRow { rewound: true, ..StepRow::default() }),
    ]
}
