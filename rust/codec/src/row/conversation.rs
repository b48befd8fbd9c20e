//! The rows of users' sessions. They are not kept in memory, apart from each tenant's total size.

use prost::Message;

/// A session. Its state and its items have rows of their own, under [`super::key::conversation_value`].
#[derive(Clone, PartialEq, Message)]
pub struct ConversationRow {
    /// The number of the oldest item. Numbers start at 1, and the newest item has the number `next_item - 1`.
    #[prost(uint64, tag = "1")]
    pub first_item: u64,
    #[prost(uint64, tag = "2")]
    pub next_item: u64,
    /// The items numbered `stored_from..stored_until` have rows in the store. This range includes removed items whose rows have
    /// not been deleted yet.
    #[prost(uint64, tag = "3")]
    pub stored_from: u64,
    #[prost(uint64, tag = "4")]
    pub stored_until: u64,
    /// Total size of the session's name and of its stored values.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// Number of turns that have ever been submitted.
    #[prost(uint64, tag = "6")]
    pub turns: u64,
    #[prost(uint64, tag = "7")]
    pub unfinished_turns: u64,
    /// The id of the turn that was last allowed to start.
    #[prost(bytes = "vec", tag = "8")]
    pub current_turn: Vec<u8>,
    #[prost(bytes = "vec", tag = "9")]
    pub newest_turn: Vec<u8>,
    /// True once a result of the newest turn has been accepted.
    #[prost(bool, tag = "10")]
    pub newest_has_returned: bool,
    #[prost(uint64, tag = "11")]
    pub create_revision: u64,
    #[prost(uint64, tag = "12")]
    pub created_wall_us: u64,
    /// The last time at which a turn was submitted, retried or ended, or a client changed the session.
    #[prost(uint64, tag = "13")]
    pub used_wall_us: u64,
    #[prost(bool, tag = "14")]
    pub is_deleting: bool,
    /// Number of items that have ever been removed from the end. Their numbers are used again.
    #[prost(uint64, tag = "15")]
    pub dropped: u64,
    /// This field and the following ones were added in machine version 13.
    #[prost(string, tag = "16")]
    pub title: String,
    /// The revision of the last change.
    #[prost(uint64, tag = "17")]
    pub revision: u64,
    /// Number of items that clients have appended during the current turn. See [`Self::held_numbers`].
    #[prost(uint64, tag = "18")]
    pub held_count: u64,
    #[prost(uint64, tag = "19")]
    pub held_bytes: u64,
    /// True if a client has changed the items or the state since the newest turn ended. That turn cannot be retried.
    #[prost(bool, tag = "20")]
    pub newest_is_outdated: bool,
    /// True if the deletion kills unfinished turns and includes forks.
    #[prost(bool, tag = "21")]
    pub is_forced: bool,
    /// The last time at which a client removed items.
    #[prost(uint64, tag = "22")]
    pub trimmed_wall_us: u64,
    /// The items that clients have appended after the submit of a turn that has not returned, oldest first.
    #[prost(message, repeated, tag = "23")]
    pub late_items: Vec<LateItems>,
}

/// The consecutive items that clients have appended while `turn` was the newest turn.
#[derive(Clone, PartialEq, Message)]
pub struct LateItems {
    #[prost(bytes = "vec", tag = "1")]
    pub turn: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub first_number: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

impl ConversationRow {
    /// The item number under which the session's state is stored. Real items start at 1.
    pub const STATE: u64 = 0;
    /// The number under which the first held item is stored. No real item reaches it.
    pub const FIRST_HELD: u64 = 1 << 63;
    pub const HELD_MAX: u64 = 100;
    pub const HELD_BYTES_MAX: u64 = 256 << 10;

    pub fn held_numbers(&self) -> std::ops::Range<u64> {
        Self::FIRST_HELD..Self::FIRST_HELD + self.held_count
    }

    /// Returns whether the late items are few enough for a turn to append them again, behind its own.
    pub fn can_move_late_items(&self) -> bool {
        let count = self.late_items.first().map_or(0, |late| self.next_item + self.held_count - late.first_number);
        count <= Self::HELD_MAX && self.late_items.iter().map(|late| late.bytes).sum::<u64>() <= Self::HELD_BYTES_MAX
    }

    /// Returns the session's sort key in the index that retention scans, which is normally the time of its last use.
    ///
    /// A session with rows waiting to be deleted gets 0, so that it comes first. Otherwise, a session with an unfinished turn
    /// gets `None`, because it cannot expire.
    pub fn listed_wall_us(&self) -> Option<u64> {
        if self.is_deleting || self.stored_from < self.first_item || self.stored_until > self.next_item {
            return Some(0);
        }
        (self.unfinished_turns == 0).then_some(self.used_wall_us.max(1))
    }
}

/// The sum of [`ConversationRow::bytes`] over one tenant's sessions.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ConversationUsageRow {
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
}
