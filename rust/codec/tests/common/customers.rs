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

pub fn update_conversation() -> Body {
    Body::UpdateConversation(UpdateConversation {
        tenant: text("default"),
        id: text("user-42"),
        update: Some(ConversationUpdate { append: vec![b"1".to_vec()], ..ConversationUpdate::default() }),
        title: Some(text("Refund")),
        must_exist: true,
        idempotency_key: text("key"),
        body_hash: vec![7; 16],
    })
}

pub fn grown_bodies() -> [(&'static str, Body); 4] {
    let tasks = vec![TaskSpec { resume_over_budget: true, ..TaskSpec::default() }];
    let turn = Some(Turn { session: text("user-42"), title: text("Refund"), ..Turn::default() }.into());
    [
        ("command_submit_resume_over_budget", Body::Submit(Submit { tasks, ..Submit::default() })),
        ("command_submit_title", Body::Submit(Submit { turn, ..Submit::default() })),
        ("command_delete_conversation_force", Body::DeleteConversation(DeleteConversation { force: true, ..Default::default() })),
        ("command_put_budget_split", Body::PutBudget(PutBudget { split: true, ..PutBudget::default() })),
    ]
}

pub fn samples() -> Vec<Sample> {
    let each = || vec![Amount { name: text("tokens"), amount: 1 }];
    let units = vec![BudgetUnit { name: text("tokens"), limit: 2, since_revision: 3, ..BudgetUnit::default() }];
    let renewal = Some(Renewal { period: text("day"), timezone: text("UTC"), due_wall_us: 4 });
    let terms = ChildTerms { revision: 5, units, asks: true, renewal, first_each: each() };
    let paid = EffectSet { names: vec![EffectName { name: text("pay"), ..EffectName::default() }], has_all: false };
    let dropped = Some(DroppedChildren { effects: paid, unclaimed: vec![6], has_unclaimable: true, is_forgotten: true });
    let effects = Some(UnlistedEffects { dropped, ..UnlistedEffects::default() }.into());
    let lines = || vec![SplitLine { task_type: text("chat"), model: text("small"), spent: each() }];
    let conversation = ConversationRow {
        title: text("Refund"),
        revision: 1,
        held_count: 2,
        held_bytes: 3,
        newest_is_outdated: true,
        is_forced: true,
        trimmed_wall_us: 4,
        late_items: vec![LateItems { turn: vec![5; 16], first_number: 6, bytes: 7 }],
        ..ConversationRow::default()
    };
    let mut samples = vec![
        row_sample("task_resume_over_budget", TaskRow { resume_over_budget: true, ..TaskRow::default() }),
        row_sample("conversation_held", conversation),
        row_sample("budget_is_split", BudgetRow { is_split: true, has_split_row: true, ..BudgetRow::default() }),
        row_sample("budget_split", BudgetSplitRow { current: lines(), previous: lines(), revision: 2 }),
        row_sample("task_dropped_effects", TaskRow { effects, ..TaskRow::default() }),
        row_sample("budget_terms", BudgetRow { terms: Some(terms.into()), based_on: each(), ..BudgetRow::default() }),
        frame_sample("command_submit_warnings", FrameKind::EntryPayload, entry(submit_with_warning())),
        row_sample("step_rewound", StepRow { rewound: true, ..StepRow::default() }),
    ];
    samples.extend(grown_bodies().map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body))));
    samples
}
