//! The effects that were started on a task's behalf, but have no record in its journal.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct UnlistedEffects {
    /// The effects of the task's descendants, and its own that `ForgetSteps` has deleted.
    #[prost(message, required, tag = "1")]
    pub started: EffectSet,
    /// The effects of work that was discarded and now runs again, in this task or in an ancestor.
    #[prost(message, required, tag = "2")]
    pub in_doubt: EffectSet,
}

/// A set of effects. To stay small, it may also stand for effects that were never added.
#[derive(Clone, PartialEq, Message)]
pub struct EffectSet {
    /// The members, in ascending order.
    #[prost(message, repeated, tag = "1")]
    pub names: Vec<EffectName>,
    /// True if the set stands for every effect.
    #[prost(bool, tag = "2")]
    pub has_all: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct EffectName {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Absent if the member stands for every key.
    #[prost(string, optional, tag = "2")]
    pub key: Option<String>,
}
