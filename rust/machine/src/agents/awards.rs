//! Counts the work that bidders have already won, so that a batch is not awarded to one agent that cannot finish it in time.

use codec::row::{HeldBack, NegotiationRow};

use crate::agents::bids::Turns;
use crate::core::apply_context::ApplyContext;

/// Maximum number of waiting awards that are counted for one bidder.
const COUNTED_MAX: usize = 4_096;

impl ApplyContext<'_> {
    /// Returns, for each bidder, the number of unfinished tasks that it has won, divided by its slots.
    pub(super) fn turns_of_bidders(&self, row: &NegotiationRow) -> Turns {
        let mut turns = Turns::new();
        if !self.state.counts_awards() {
            return turns;
        }
        for bid in row.bids.iter().filter(|bid| bid.round == row.round && bid.refusal.is_empty()) {
            let Some(agent) = self.machine.agent(&bid.agent_id) else { continue };
            let slots = agent.row.resources.iter().find(|resource| resource.name == "slots").map_or(1, |slots| slots.amount);
            let waiting = self.state.count_waiting("", HeldBack::Negotiation, &bid.agent_id, None, COUNTED_MAX);
            let running = agent.held().filter(|task| self.has_negotiation(*task)).count();
            let just_won = self.agents.awards.get(&bid.agent_id).copied().unwrap_or(0);
            turns.insert(bid.agent_id.clone(), ((running + waiting) as u64 + just_won) / slots.max(1));
        }
        turns
    }

    pub(super) fn count_award(&mut self, agent_id: &str) {
        *self.agents.awards.entry(agent_id.to_owned()).or_default() += 1;
    }
}
