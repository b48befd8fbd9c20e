//! The model of a key in `/state`, which is a register with compare-and-set.
//!
//! Each write gives the key a revision higher than all earlier ones, and increments its version (which starts at 1). Responses
//! include both numbers, so they can distinguish two writes of the same value.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::{Model, Timed};

/// A request on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Get,
    /// Writes the value unconditionally.
    Put {
        value: i64,
    },
    /// Writes the value if the key has this revision (`If-Match`).
    PutIf {
        value: i64,
        revision: u64,
    },
    /// Writes the value if the key does not exist (`If-None-Match: *`).
    Create {
        value: i64,
    },
    Delete,
}

/// A key as it appears in a response. The response to a failed condition has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shown {
    #[serde(default)]
    pub value: Option<i64>,
    pub revision: u64,
    pub version: u64,
}

/// The response to a request on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answer {
    /// Whether the request succeeded. This is always true for a read.
    pub ok: bool,
    /// The key after a write, or as found by a read or a failed condition. `None` means that the key did not exist.
    #[serde(default)]
    pub key: Option<Shown>,
}

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    pub call: Call,
    /// The response, or `None` if the outcome is unknown.
    pub answer: Option<Answer>,
}

/// A revision that is known either exactly or only by a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Revision {
    Is(u64),
    /// The revision is only known to be greater than this value, because the response to the write that set it was never
    /// received.
    Above(u64),
}

impl Revision {
    /// Returns the revision after a response has shown it to be `found`, or `None` if that contradicts the known revision or
    /// lower bound.
    fn seen(self, found: u64) -> Option<Self> {
        let agrees = match self {
            Self::Is(known) => known == found,
            Self::Above(floor) => found > floor,
        };
        agrees.then_some(Self::Is(found))
    }

    fn floor(self) -> u64 {
        match self {
            Self::Is(revision) | Self::Above(revision) => revision,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stored {
    value: i64,
    version: u64,
    revision: Revision,
}

/// The modelled state of a key: its stored value, if any, and a lower bound for all later revisions (`floor`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    stored: Option<Stored>,
    floor: u64,
}

impl State {
    /// Returns the state after a response has shown the key, or `None` if the response contradicts the state.
    fn seen(self, shown: Option<Shown>) -> Option<Self> {
        match (self.stored, shown) {
            (None, None) => Some(self),
            (Some(stored), Some(shown)) => {
                let same = stored.version == shown.version && shown.value.is_none_or(|value| value == stored.value);
                let revision = stored.revision.seen(shown.revision)?;
                same.then_some(Self { stored: Some(Stored { revision, ..stored }), floor: self.floor.max(shown.revision) })
            }
            _ => None,
        }
    }

    fn written(self, value: i64, answer: Option<Answer>) -> Option<Self> {
        let version = self.stored.map_or(1, |stored| stored.version + 1);
        let written = Self { stored: Some(Stored { value, version, revision: Revision::Above(self.floor) }), ..self };
        match answer {
            Some(answer) => written.seen(Some(answer.key?)),
            None => Some(written),
        }
    }

    fn deleted(self, answer: Option<Answer>) -> Option<Self> {
        self.stored?;
        answer.is_none_or(|answer| answer.key.is_none()).then_some(Self { stored: None, floor: self.floor })
    }
}

/// The [`Model`] implementation for keys.
#[derive(Debug)]
pub enum Key {}

impl Model for Key {
    type State = State;
    type Operation = Operation;

    fn initial() -> State {
        State { stored: None, floor: 0 }
    }

    fn step(state: &State, operation: &Operation) -> Option<State> {
        let Operation { call, answer } = *operation;
        let refused = answer.is_some_and(|answer| !answer.ok);
        // The response to a rejected write shows the current key, so treat it as a read. The write's condition must also be false
        // for that key.
        let looked = || state.seen(answer.and_then(|answer| answer.key));
        match call {
            Call::Get => looked().filter(|_| !refused && answer.is_some()),
            Call::Put { value } => state.written(value, answer).filter(|_| !refused),
            Call::PutIf { revision, .. } if refused => {
                looked().filter(|state| state.stored.is_none_or(|stored| stored.revision != Revision::Is(revision)))
            }
            Call::PutIf { value, revision } => {
                let stored = state.stored?;
                let revision = stored.revision.seen(revision)?;
                let found = State { stored: Some(Stored { revision, ..stored }), floor: state.floor.max(revision.floor()) };
                found.written(value, answer)
            }
            Call::Create { .. } if refused => looked().filter(|state| state.stored.is_some()),
            Call::Create { value } => state.written(value, answer).filter(|_| state.stored.is_none()),
            Call::Delete if refused => looked().filter(|state| state.stored.is_none()),
            Call::Delete => state.deleted(answer),
        }
    }

    fn forget(operation: &Operation) -> Option<Operation> {
        let refused = operation.answer.is_some_and(|answer| !answer.ok);
        (operation.call != Call::Get && !refused).then_some(Operation { answer: None, ..*operation })
    }

    /// Speeds up the search by making interchangeable writes equal. All writes whose outcome is unknown and whose value was never
    /// read get the same value.
    fn simplify(operations: &[Timed<Operation>]) -> Vec<Timed<Operation>> {
        let shown = |timed: &Timed<Operation>| timed.operation.answer.and_then(|answer| answer.key).and_then(|key| key.value);
        let seen: HashSet<i64> = operations.iter().filter_map(shown).collect();
        let mut unseen = None;
        let mut simple = operations.to_vec();
        for timed in simple.iter_mut().filter(|timed| timed.operation.answer.is_none()) {
            if let Call::Put { value } | Call::PutIf { value, .. } | Call::Create { value } = &mut timed.operation.call
                && !seen.contains(value)
            {
                *value = *unseen.get_or_insert(*value);
            }
        }
        simple
    }

    fn alike(one: &Operation, other: &Operation) -> bool {
        one.call == other.call
    }
}
