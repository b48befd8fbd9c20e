//! The parts of commands that concern a user's session, which is called a conversation here to distinguish it from a node's session.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// Makes a submitted task the newest turn of a session.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Turn {
    #[prost(string, tag = "1")]
    pub session: String,
    #[prost(enumeration = "WhenBusy", tag = "2")]
    #[serde(deserialize_with = "json::named::<WhenBusy, _>")]
    pub when_busy: i32,
    /// The session's title, if this turn creates the session. Added in machine version 13.
    #[prost(string, tag = "3")]
    pub title: String,
}

/// The action to take if a session has an unfinished turn. A turn has started once it has been assigned to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum WhenBusy {
    Queue = 0,
    Reject = 1,
    /// Cancels the turn that has started.
    Interrupt = 2,
    /// Cancels the turns that have not started.
    Replace = 3,
}

impl WhenBusy {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Reject => "reject",
            Self::Interrupt => "interrupt",
            Self::Replace => "replace",
        }
    }
}

/// The changes that a turn or a client makes to a session. `drop_last` applies first, then `keep_last`, and then `append`.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConversationUpdate {
    /// The new state as JSON, or `None` to keep the state.
    #[prost(bytes = "vec", optional, tag = "1")]
    #[serde(deserialize_with = "json::present_raw")]
    pub state: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    #[serde(deserialize_with = "json::raws")]
    pub append: Vec<Vec<u8>>,
    /// Number of items to remove from the end.
    #[prost(uint64, tag = "3")]
    pub drop_last: u64,
    /// Number of items to keep at the end, or `None` to keep all.
    #[prost(uint64, optional, tag = "4")]
    pub keep_last: Option<u64>,
}

impl ConversationUpdate {
    pub fn removes_items(&self) -> bool {
        self.drop_last > 0 || self.keep_last.is_some()
    }
}

/// Changes a session without a turn. Added in machine version 13.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateConversation {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(message, optional, tag = "3")]
    pub update: Option<ConversationUpdate>,
    /// The new title, or `None` to keep the title. An empty one removes it.
    #[prost(string, optional, tag = "4")]
    pub title: Option<String>,
    /// If false, a missing session is created.
    #[prost(bool, tag = "5")]
    pub must_exist: bool,
    #[prost(string, tag = "6")]
    pub idempotency_key: String,
    #[prost(bytes = "vec", tag = "7")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
}

/// Deletes a session with its turns. A large session takes several commands, and the outcome of the last one has `succeeded` set.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteConversation {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// This is 0 in the first command of a deletion. Later commands pass the `create_revision` from the first command's outcome,
    /// so that they cannot delete a new session with the same name.
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
    /// Kills the unfinished turns, and also deletes the turns' forks. Added in machine version 13.
    #[prost(bool, tag = "4")]
    pub force: bool,
}
