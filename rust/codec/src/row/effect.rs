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
    /// The effects of the children that a retry from a step or a fork has dropped. They are in doubt for the task's new children,
    /// until the task forgets its steps. Always `None` before machine version 13.
    #[prost(message, optional, tag = "3")]
    pub dropped: Option<EffectSet>,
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
}
