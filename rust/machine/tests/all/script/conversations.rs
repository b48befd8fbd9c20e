//! Parses the scenario commands and options for users' sessions.

use codec::TaskId;
use codec::command::*;
use codec::row::ConversationRow;
use machine::RetentionCursor;

use super::{Scenario, Words};
use crate::common::conversations;

/// Parses the options `session=NAME [busy=reject|interrupt|replace] [title=]` of `submit`.
pub(super) fn turn(words: &Words<'_>) -> Option<Box<Turn>> {
    let policies = [WhenBusy::Reject, WhenBusy::Interrupt, WhenBusy::Replace];
    let when_busy = policies.into_iter().find(|policy| words.options.get("busy") == Some(&policy.name()));
    let title = words.options.get("title").copied().unwrap_or_default().into();
    Some(
        Turn { session: (*words.options.get("session")?).into(), title, when_busy: when_busy.map_or(0, |policy| policy as i32) }
            .into(),
    )
}

/// Parses the options `state=JSON`, `append=JSON,...`, `drop=` and `keep=` of `complete`.
pub(super) fn update(words: &Words<'_>) -> Option<Box<ConversationUpdate>> {
    let update = ConversationUpdate {
        state: words.options.get("state").map(|state| (*state).into()),
        append: words.list("append").into_iter().map(Vec::from).collect(),
        drop_last: words.number("drop").unwrap_or(0),
        keep_last: words.number("keep"),
    };
    (update != ConversationUpdate::default()).then(|| update.into())
}

impl Scenario {
    pub(crate) fn conversation_command(&mut self, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `drop-session NAME [created=] [force=1]`
            "drop-session" => Body::DeleteConversation(DeleteConversation {
                tenant: "default".into(),
                id: words.at(1).into(),
                create_revision: words.number("created").unwrap_or(0),
                force: words.number("force").is_some(),
            }),
            // Syntax: `update-session NAME [title=] [existing=1] [key=]`, with the options of `update`
            "update-session" => Body::UpdateConversation(UpdateConversation {
                tenant: "default".into(),
                id: words.at(1).into(),
                update: update(words).map(|update| *update),
                title: words.options.get("title").map(|title| (*title).into()),
                must_exist: words.number("existing").is_some(),
                idempotency_key: words.options.get("key").copied().unwrap_or_default().into(),
                body_hash: Vec::new(),
            }),
            // `expire-sessions MS` runs retention with that limit for sessions.
            "expire-sessions" => {
                let limits = codec::document::Retention { sessions_ms: words.at(1).parse().ok(), ..Default::default() };
                let found = self.cluster.machine.retention(&self.cluster.rows, &limits, 100, &mut RetentionCursor::default());
                found.expect("readable").map_or(Body::ClockAdvance(ClockAdvance {}), Body::Retention)
            }
            _ => return None,
        })
    }

    /// Handles `show-session NAME`.
    pub(crate) fn show_conversation(&self, words: &Words<'_>) -> Option<String> {
        let name = (words.at(0) == "show-session").then(|| words.at(1))?;
        let Some(row) = conversations::conversation(&self.cluster, name) else { return Some("no session".into()) };
        let state = conversations::value(&self.cluster, name, ConversationRow::STATE).unwrap_or("null".into());
        let current = self.name(TaskId::from_slice(&row.current_turn).unwrap_or_default());
        let items = conversations::items(&self.cluster, name).join(",");
        Some(format!(
            "state={state} items=[{items}] from={} current={current} unfinished={}",
            row.first_item, row.unfinished_turns
        ))
    }
}
