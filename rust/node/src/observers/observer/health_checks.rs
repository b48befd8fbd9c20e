//! Judges an observer's health at each tick.

use super::ObserverDriver;
use crate::effect::Effect;
use crate::event::Micros;
use crate::health::{Pace, Position};

/// An idle observer skips ticks. A longer gap than this means that the process was paused.
const PASSED_US_MAX: Micros = 500_000;
/// An observer receives no reports. It assumes that the voters need this long for some entries, so that load alone cannot make it
/// lag. With the default timers, it then counts as stalled after ten seconds.
const VOTERS_APPLY_US: Micros = 3_000_000;

impl ObserverDriver {
    pub(super) fn check_health(&mut self, passed_us: Micros) {
        let commit_index = self.follow.commit_index;
        let has_state = self.position.index > 0 && self.installing.is_none() && !self.follow.needs_snapshot();
        let position = Position {
            has_leader: self.leader() != 0,
            is_unheard: false,
            sync_wait_us: None,
            synced_index: self.follow.received(),
            commit_index,
            applied_index: self.position.index,
            current_index: (has_state && self.follow.has_contact(self.now_us)).then_some(commit_index),
            others: vec![Pace { applied_index: commit_index, slowest_apply_us: VOTERS_APPLY_US, ..Pace::default() }],
        };
        let (lag, service) = (self.health.lag(), self.health.service());
        self.health.advance(passed_us.min(PASSED_US_MAX), &position);
        if self.health.service() != service {
            self.effects.push(Effect::ServiceChanged(self.health.service()));
        }
        if self.health.lag() != lag {
            self.next_report_us = self.now_us;
        }
    }
}
