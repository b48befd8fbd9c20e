//! Selects the best bid, weighting each bid by how reliably its agent has met earlier ones. Uses only integer arithmetic.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use codec::command::Matter;
use codec::row::{BidRow, NegotiationRow};

use crate::core::limits::BID_GAP_BP_MAX;

const WHOLE_BP: u64 = 10_000;
pub(super) const NANOS: u32 = 1_000_000_000;
/// Time that is allowed for passing an award on to the next bidder.
const HANDOVER_MS: u64 = 1_000;

/// A count for each bidder, by agent id. See [`best`].
pub(super) type Turns = BTreeMap<String, u64>;

/// The best valid bid of the current round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Best {
    /// Index of the bid in the negotiation's list of bids.
    pub(super) at: usize,
    pub(super) keeps_deadline: bool,
}

/// Inflates the cost or duration that an agent promised in a bid. The less reliable the agent's earlier bids were (`trust_bp`),
/// the larger the result.
fn expected(promised: u64, trust_bp: u32) -> u64 {
    promised.saturating_mul(WHOLE_BP) / u64::from(trust_bp).max(1)
}

fn expected_cost_nanos(bid: &BidRow) -> u128 {
    let nanos = u128::from(bid.cost) * u128::from(NANOS) + u128::from(bid.cost_nanos);
    nanos * u128::from(WHOLE_BP) / u128::from(bid.trust_bp.max(1))
}

fn expected_end_ms(bid: &BidRow) -> u64 {
    expected(bid.start_ms.saturating_add(bid.p90_ms), bid.trust_bp)
}

/// Returns whether a bid can still win. It must belong to the current round and must not have expired, and the agent must not
/// have declined or failed to take the task.
fn stands(bid: &BidRow, round: u32, cluster_us: u64) -> bool {
    bid.round == round && bid.refusal.is_empty() && bid.forfeited.is_empty() && bid.valid_until_cluster_us > cluster_us
}

/// Returns the best valid bid. Bids that meet the deadline come first, then the cheapest (or the fastest, in a write conflict),
/// then the lowest agent id. `left_ms` is the time until the task's deadline, or `None` if it has no deadline.
///
/// `turns` gives the number of times that a bidder must fill all its slots before it can start the task. A bidder that would be
/// late for that reason loses to any that would finish sooner.
pub(super) fn best(row: &NegotiationRow, matter: Matter, left_ms: Option<u64>, cluster_us: u64, turns: &Turns) -> Option<Best> {
    let late = |bid: &BidRow| left_ms.is_some_and(|left| expected_end_ms(bid) > left);
    let overrun_ms = |bid: &BidRow| match turns.get(&bid.agent_id).zip(left_ms) {
        Some((turns, left_ms)) if !late(bid) => bid.p90_ms.saturating_mul(turns + 1).saturating_sub(left_ms),
        _ => 0,
    };
    // Logs from before machine version 11 have only whole prices, and must keep their rounding.
    let has_fractions = row.bids.iter().any(|bid| bid.cost_nanos > 0);
    let cost_of = |bid: &BidRow| if has_fractions { expected_cost_nanos(bid) } else { expected(bid.cost, bid.trust_bp).into() };
    let order = |a: &BidRow, b: &BidRow| -> Ordering {
        let cost = cost_of(a).cmp(&cost_of(b));
        let end = expected_end_ms(a).cmp(&expected_end_ms(b));
        let terms = if matter == Matter::Writes { end.then(cost) } else { cost.then(end) };
        let faults = |bid: &BidRow| (bid.is_outranked, late(bid), overrun_ms(bid));
        faults(a).cmp(&faults(b)).then(terms).then_with(|| a.agent_id.cmp(&b.agent_id))
    };
    let standing = row.bids.iter().enumerate().filter(|(_, bid)| stands(bid, row.round, cluster_us));
    let (at, bid) = standing.min_by(|(_, a), (_, b)| order(a, b))?;
    Some(Best { at, keeps_deadline: !late(bid) })
}

/// Returns the cluster time until which a task waits for the winner of `row.bids[at]` to have room. The wait ends early while the
/// next best bid can still meet the task's deadline.
pub(super) fn award_until(row: &NegotiationRow, at: usize, matter: Matter, left_ms: Option<u64>, cluster_us: u64) -> u64 {
    let mut others = row.clone();
    let winner = others.bids.remove(at);
    let next = best(&others, matter, left_ms, cluster_us, &Turns::new()).filter(|next| next.keeps_deadline);
    let Some((next, left_ms)) = next.map(|next| &others.bids[next.at]).zip(left_ms) else { return winner.valid_until_cluster_us };
    let latest_start_us = cluster_us.saturating_add(left_ms.saturating_sub(expected_end_ms(next).max(winner.p90_ms)) * 1_000);
    let until = latest_start_us.min(next.valid_until_cluster_us).saturating_sub(HANDOVER_MS * 1_000);
    until.max(cluster_us + 1).min(winner.valid_until_cluster_us)
}

/// Returns the valid bids other than `winner` that can still meet the deadline.
pub(super) fn others_in_time<'a>(
    row: &'a NegotiationRow,
    winner: &'a BidRow,
    left_ms: u64,
    cluster_us: u64,
) -> impl Iterator<Item = &'a BidRow> {
    let is_in_time = move |bid: &&BidRow| stands(bid, row.round, cluster_us) && expected_end_ms(bid) <= left_ms;
    row.bids.iter().filter(is_in_time).filter(|bid| bid.agent_id != winner.agent_id && !bid.is_outranked)
}

/// Returns how much longer an attempt ran than its bid promised, in basis points. Finishing early counts as 0.
pub(super) fn gap_bp(promised_ms: u64, ran_ms: u64) -> u32 {
    let late = ran_ms.saturating_sub(promised_ms).saturating_mul(WHOLE_BP) / promised_ms.max(1);
    late.min(WHOLE_BP) as u32
}

/// Updates the moving average of how much longer an agent's tasks run than it promised in its bids. The newest value has a weight
/// of one quarter.
pub(super) fn learned(before_bp: u32, gap_bp: u32) -> u32 {
    ((before_bp * 3 + gap_bp) / 4).min(BID_GAP_BP_MAX)
}

pub(super) fn trust_bp(bid_gap_bp: u32) -> u32 {
    WHOLE_BP as u32 - bid_gap_bp.min(BID_GAP_BP_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bid(agent_id: &str, cost: u64, end_ms: u64, trust_bp: u32) -> BidRow {
        let valid_until_cluster_us = 100;
        BidRow {
            agent_id: agent_id.into(),
            round: 1,
            cost,
            p90_ms: end_ms,
            trust_bp,
            valid_until_cluster_us,
            ..BidRow::default()
        }
    }

    fn winner(bids: &[BidRow], matter: Matter, left_ms: Option<u64>) -> Option<(String, bool)> {
        let row = NegotiationRow { round: 1, bids: bids.to_vec(), ..NegotiationRow::default() };
        best(&row, matter, left_ms, 50, &Turns::new()).map(|best| (row.bids[best.at].agent_id.clone(), best.keeps_deadline))
    }

    #[test]
    fn cheapest_bid_that_meets_the_deadline_wins() {
        let bids = [bid("a", 9, 100, 10_000), bid("b", 5, 400, 10_000), bid("c", 1, 900, 10_000)];
        assert_eq!(winner(&bids, Matter::Deadline, Some(500)), Some(("b".into(), true)));
        assert_eq!(winner(&bids, Matter::Deadline, Some(50)), Some(("c".into(), false)), "no bid meets the deadline");
        assert_eq!(winner(&bids, Matter::Capability, None), Some(("c".into(), true)));
        assert_eq!(winner(&bids, Matter::Writes, None), Some(("a".into(), true)));
    }

    #[test]
    fn fractions_of_a_price_count() {
        let cents = |agent, cents: u32| BidRow { cost_nanos: cents * (NANOS / 100), ..bid(agent, 0, 100, 10_000) };
        assert_eq!(
            winner(&[cents("a", 45), cents("b", 2), bid("c", 1, 1, 10_000)], Matter::Capability, None),
            Some(("b".into(), true))
        );
    }

    #[test]
    fn bids_are_weighted_by_trust() {
        let bids = [bid("a", 5, 400, 5_000), bid("b", 8, 400, 10_000)];
        assert_eq!(winner(&bids, Matter::Deadline, Some(500)), Some(("b".into(), true)));
        assert_eq!(winner(&bids[..1], Matter::Deadline, Some(500)), Some(("a".into(), false)));
    }

    #[test]
    fn only_valid_bids_of_the_current_round_count() {
        let refused = BidRow { refusal: "busy".into(), ..bid("a", 0, 0, 10_000) };
        let passed_over = BidRow { forfeited: "gone".into(), ..bid("b", 0, 0, 10_000) };
        let over = BidRow { valid_until_cluster_us: 50, ..bid("c", 0, 0, 10_000) };
        let earlier = BidRow { round: 0, ..bid("d", 0, 0, 10_000) };
        assert_eq!(winner(&[refused, passed_over, over, earlier], Matter::Deadline, None), None);
    }

    #[test]
    fn trust_falls_after_overruns_and_recovers() {
        assert_eq!((gap_bp(100, 90), gap_bp(100, 150), gap_bp(100, 900), gap_bp(0, 1)), (0, 5_000, 10_000, 10_000));
        let mut gap = 0;
        (0..100).for_each(|_| gap = learned(gap, 10_000));
        assert_eq!((gap, trust_bp(gap)), (BID_GAP_BP_MAX, 1_000));
        (0..100).for_each(|_| gap = learned(gap, 0));
        assert_eq!(trust_bp(gap), 10_000);
    }
}
