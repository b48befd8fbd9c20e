//! The effects that a task or its descendants have started, but that have no record in the task's own journal.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct UnlistedEffects {
    /// The effects that the task's descendants have started, plus the task's own effects whose records `ForgetSteps` has deleted.
    #[prost(message, required, tag = "1")]
    pub started: EffectSet,
    /// The effects of work that was discarded and now runs again, in this task or in an ancestor.
    #[prost(message, required, tag = "2")]
    pub in_doubt: EffectSet,
    /// Always `None` before machine version 13.
    #[prost(message, optional, tag = "3")]
    pub dropped: Option<DroppedChildren>,
    /// The graphs that did not complete while the task awaited them. Their effects are in doubt for later graphs. Added in
    /// machine version 14.
    #[prost(message, optional, tag = "4")]
    pub failed_graphs: Option<DroppedChildren>,
}

/// The children with effects that a retry from a step or a fork has left behind.
#[derive(Clone, PartialEq, Message)]
pub struct DroppedChildren {
    /// The effects of those children and their descendants. They are in doubt for the task and its new children.
    #[prost(message, required, tag = "1")]
    pub effects: EffectSet,
    /// The start of the `body_hash` of each child that the task has not called again.
    #[prost(fixed64, repeated, tag = "2")]
    pub unclaimed: Vec<u64>,
    /// True if `unclaimed` does not list all of the children.
    #[prost(bool, tag = "3")]
    pub has_unclaimable: bool,
    /// True if the task has forgotten its steps since the children were dropped.
    #[prost(bool, tag = "4")]
    pub is_forgotten: bool,
}

/// A set of effects. A set that grows too large becomes less exact, and then also matches effects that were never added.
#[derive(Clone, PartialEq, Message)]
pub struct EffectSet {
    /// The members, in ascending order.
    #[prost(message, repeated, tag = "1")]
    pub names: Vec<EffectName>,
    /// True if the set matches every effect.
    #[prost(bool, tag = "2")]
    pub has_all: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct EffectName {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The effect's key, or `None` to match every effect with this name.
    #[prost(string, optional, tag = "2")]
    pub key: Option<String>,
    /// An SDK's digest of the effect's key and inputs, or `None` to match any. Always `None` before machine version 14.
    #[prost(string, optional, tag = "3")]
    pub digest: Option<String>,
    /// If this list is not empty, the member matches only the keys whose CRC-32 it holds, in ascending order. `key` and `digest`
    /// are then `None`. Always empty before machine version 15.
    #[prost(fixed32, repeated, tag = "4")]
    pub key_marks: Vec<u32>,
}
