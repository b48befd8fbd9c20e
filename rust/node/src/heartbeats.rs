//! Tracks the heartbeats of agents connected to this node until the leader responds or their deadline passes.

use std::collections::BTreeMap;

use codec::peer::{Beat, BeatAnswer};

use crate::effect::Effect;
use crate::event::{Micros, Token};

/// The token and deadline of each waiting heartbeat.
#[derive(Default)]
pub(crate) struct LocalHeartbeats(BTreeMap<Token, Micros>);

/// Builds heartbeat responses that extend no lease.
pub(crate) fn unanswered(tokens: impl Iterator<Item = Token>) -> Vec<BeatAnswer> {
    tokens.map(|token| BeatAnswer { token, ..BeatAnswer::default() }).collect()
}

impl LocalHeartbeats {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn wait(&mut self, beats: &[Beat], deadline_us: Micros) {
        self.0.extend(beats.iter().filter(|b| b.token != 0).map(|b| (b.token, deadline_us)));
    }

    pub(crate) fn answer(&mut self, effects: &mut Vec<Effect>, answers: Vec<BeatAnswer>) {
        let answers: Vec<_> = answers.into_iter().filter(|a| self.0.remove(&a.token).is_some()).collect();
        if !answers.is_empty() {
            effects.push(Effect::CompleteBeats(answers));
        }
    }

    /// Responds to all waiting heartbeats immediately, without extending any lease.
    pub(crate) fn give_up(&mut self, effects: &mut Vec<Effect>) {
        self.answer(effects, unanswered(self.0.keys().copied()));
    }

    pub(crate) fn expire(&mut self, effects: &mut Vec<Effect>, now_us: Micros) {
        let late = self.0.iter().filter(|(_, deadline)| **deadline <= now_us).map(|(token, _)| *token);
        self.answer(effects, unanswered(late));
    }
}
