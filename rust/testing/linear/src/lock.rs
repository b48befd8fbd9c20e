//! The model of a lock in `/locks`. The lock's time to live is longer than the test run, so it never expires.
//!
//! A lock has either one exclusive holder or any number of shared holders. Each grant has a larger fencing token than earlier
//! grants, although shared grants made together may have the same token. Only a holder's token can renew or release the lock.
//!
//! A client whose acquire request got no response may still have been granted the lock. The server releases that lock when it
//! notices that the client is gone, which can happen at any time. The model therefore keeps such a holder until a later response
//! shows that it no longer has the lock.

use serde::{Deserialize, Serialize};

use crate::Model;

/// A request on a lock. Owners are identified by numbers. An owner never acquires the lock again before releasing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Get,
    Acquire { owner: u64, shared: bool },
    Renew { owner: u64, token: u64 },
    Release { owner: u64, token: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shown {
    pub owner: u64,
    pub token: u64,
    pub shared: bool,
}

/// The response to a request on a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answer {
    pub ok: bool,
    /// The fencing token, if the lock was granted.
    #[serde(default)]
    pub token: Option<u64>,
    /// The lock holders listed in the response. A `get` lists all holders, and a rejected request lists at most one.
    #[serde(default)]
    pub holders: Vec<Shown>,
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub call: Call,
    /// The response, or `None` if the outcome is unknown.
    pub answer: Option<Answer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Hold {
    owner: u64,
    shared: bool,
    /// The fencing token of this holder, or `None` if no response has shown it.
    token: Option<u64>,
    /// Whether the owner received the response that granted the lock. If so, it holds the lock until it releases it.
    sure: bool,
}

/// The modelled state of a lock: its holders, sorted by owner, and the highest fencing token seen so far (`floor`).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    holds: Vec<Hold>,
    floor: u64,
}

impl State {
    /// Returns the state without the lock holders for which `ends` is true. Returns `None` if one of them received its grant,
    /// because such a holder keeps the lock until it releases it.
    fn without(&self, ends: impl Fn(&Hold) -> bool) -> Option<Self> {
        if self.holds.iter().any(|hold| hold.sure && ends(hold)) {
            return None;
        }
        Some(Self { holds: self.holds.iter().filter(|hold| !ends(hold)).copied().collect(), floor: self.floor })
    }

    /// Returns the state after a response has shown a holder, or `None` if the response contradicts the state.
    fn seen(&self, shown: &Shown) -> Option<Self> {
        let mut state = self.clone();
        let hold = state.holds.iter_mut().find(|hold| hold.owner == shown.owner && hold.shared == shown.shared)?;
        if hold.token.is_some_and(|token| token != shown.token) {
            return None;
        }
        hold.token = Some(shown.token);
        state.floor = state.floor.max(shown.token);
        Some(state)
    }

    fn granted(&self, owner: u64, shared: bool, answer: Option<&Answer>) -> Option<Self> {
        let mut state = self.without(|hold| !(hold.shared && shared))?;
        let token = match answer {
            Some(answer) => Some(answer.token?),
            None => None,
        };
        if let Some(token) = token {
            let together = shared && !state.holds.is_empty() && token == state.floor;
            if token <= state.floor && !together {
                return None;
            }
            state.floor = token;
        }
        state.holds.retain(|hold| hold.owner != owner);
        state.holds.push(Hold { owner, shared, token, sure: answer.is_some() });
        state.holds.sort_unstable();
        Some(state)
    }

    fn released(&self, owner: u64, token: u64) -> Option<Self> {
        let at = self.holds.iter().position(|hold| hold.owner == owner && hold.token == Some(token))?;
        let mut state = self.clone();
        state.holds.remove(at);
        Some(state)
    }
}

/// The [`Model`] implementation for locks.
#[derive(Debug)]
pub enum Lock {}

impl Model for Lock {
    type State = State;
    type Operation = Operation;

    fn initial() -> State {
        State { holds: Vec::new(), floor: 0 }
    }

    fn step(state: &State, operation: &Operation) -> Option<State> {
        let answer = operation.answer.as_ref();
        let refused = answer.filter(|answer| !answer.ok);
        let holds =
            |owner: u64, token: u64| state.holds.iter().any(|hold| hold.sure && hold.owner == owner && hold.token == Some(token));
        match operation.call {
            Call::Get => {
                let shown = &answer?.holders;
                let all = state.without(|hold| !shown.iter().any(|shown| shown.owner == hold.owner))?;
                shown.iter().try_fold(all, |state, shown| state.seen(shown))
            }
            Call::Acquire { .. } if refused.is_some() => {
                // The acquire request was rejected, so someone must hold the lock, even if the response lists no holder.
                let shown = refused?.holders.iter().try_fold(state.clone(), |state, shown| state.seen(shown))?;
                (!shown.holds.is_empty()).then_some(shown)
            }
            Call::Acquire { owner, shared } => state.granted(owner, shared, answer),
            Call::Renew { owner, token } | Call::Release { owner, token } if refused.is_some() => {
                (!holds(owner, token)).then(|| state.clone())
            }
            Call::Renew { owner, token } => holds(owner, token).then(|| state.clone()),
            Call::Release { owner, token } => state.released(owner, token),
        }
    }

    fn forget(operation: &Operation) -> Option<Operation> {
        let changes = matches!(operation.call, Call::Acquire { .. } | Call::Release { .. });
        let refused = operation.answer.as_ref().is_some_and(|answer| !answer.ok);
        (changes && !refused).then_some(Operation { answer: None, call: operation.call })
    }

    fn alike(one: &Operation, other: &Operation) -> bool {
        one.call == other.call
    }
}
