//! Encodes Raft messages, and provides helpers for inspecting encoded messages.

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::round::Outgoing;

/// Returns the snapshot index in an encoded `MsgSnapshot`, or `None` for any other message.
pub fn snapshot_index(message: &[u8]) -> Option<u64> {
    let message = Message::parse_from_bytes(message).ok()?;
    (message.get_msg_type() == MessageType::MsgSnapshot).then(|| message.get_snapshot().get_metadata().index)
}

/// Returns whether an encoded message is an append whose entries start at index 1.
pub fn begins_at_first_entry(message: &[u8]) -> bool {
    let Ok(message) = Message::parse_from_bytes(message) else { return false };
    message.get_msg_type() == MessageType::MsgAppend && message.index == 0 && !message.entries.is_empty()
}

/// Returns whether an encoded message is an append that has entries.
pub fn is_append(message: &[u8]) -> bool {
    let Ok(message) = Message::parse_from_bytes(message) else { return false };
    message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty()
}

pub(crate) fn is_about_elections(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgTimeoutNow)
}

pub(crate) fn encode(message: Message) -> Outgoing {
    let kind = message.get_msg_type();
    let urgent = !matches!(kind, MessageType::MsgAppend | MessageType::MsgAppendResponse | MessageType::MsgSnapshot);
    let bytes = message.write_to_bytes().expect("encoding a Raft message into memory should not fail");
    Outgoing { to: message.to, urgent, snapshot: kind == MessageType::MsgSnapshot, bytes: bytes.into() }
}
