//! Samples for users' sessions and for the budgets of customers, which were added in machine version 12.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

pub fn delete_conversation() -> Body {
    Body::DeleteConversation(DeleteConversation {
        tenant: text("default"),
        id: text("user-42"),
        create_revision: 3,
        force: false,
    })
}

/// Returns samples of the existing commands that gained fields in machine version 12.
pub fn grown_bodies() -> Vec<(&'static str, Body)> {
    let turn = Turn { session: text("user-42"), when_busy: WhenBusy::Interrupt as i32, title: String::new() };
    let submit = Submit { turn: Some(turn.into()), ..Submit::default() };
    let update =
        ConversationUpdate { state: Some(b"{}".to_vec()), append: vec![b"1".to_vec()], drop_last: 2, keep_last: Some(0) };
    let complete = Complete { session: Some(update.into()), ..Complete::default() };
    let txn = |step| Body::Txn(Txn { otherwise: vec![TxnOperation { step: Some(step) }], ..Txn::default() });
    vec![
        ("command_submit_turn", Body::Submit(submit.clone())),
        ("command_complete_turn", Body::Complete(complete.clone())),
        ("command_txn_submit_turn", txn(TxnStep::Submit(submit))),
        ("command_txn_complete_turn", txn(TxnStep::Complete(complete))),
        ("command_put_budget_each", Body::PutBudget(PutBudget { each: vec![amount()], ..PutBudget::default() })),
        ("command_retention_conversations", Body::Retention(Retention { conversations: vec![id(1)], ..Retention::default() })),
    ]
}

pub fn samples() -> Vec<Sample> {
    let conversation = ConversationRow {
        first_item: 2,
        next_item: 3,
        stored_from: 1,
        stored_until: 4,
        bytes: 5,
        turns: 6,
        unfinished_turns: 7,
        current_turn: id(8),
        newest_turn: id(9),
        newest_has_returned: true,
        create_revision: 11,
        created_wall_us: 12,
        used_wall_us: 13,
        is_deleting: true,
        dropped: 15,
        ..ConversationRow::default()
    };
    let rows = [
        row_sample("conversation", conversation),
        row_sample("conversation_usage", ConversationUsageRow { bytes: 1 }),
        row_sample("budget_each", BudgetRow { each: vec![amount()], is_automatic: true, ..BudgetRow::default() }),
        row_sample("task_forked_session", TaskRow { forked_session: text("user-42"), ..TaskRow::default() }),
    ];
    grown_bodies().into_iter().map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body))).chain(rows).collect()
}
