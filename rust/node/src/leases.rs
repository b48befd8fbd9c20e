//! Tracks agent leases on the leader (invariants.md: lease-outlives-leader). Only expirations are written to the log, not
//! heartbeats.
//!
//! Only the leader extends a lease, and only if a majority of the voters has recently confirmed its leadership. A new leader
//! grants every live agent one full lease, starting from the first entry of its term. Apart from that, only the agent's own
//! registration and heartbeats renew its lease (invariants.md: dead-agent-is-lost).
//!
//! Leadership is confirmed with the same read index requests that linearizable reads use. Raft's heartbeats cannot be used,
//! because raft-rs does not report when they were sent. A read index request is confirmed only by responses that were sent after
//! it started.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::ExpiredAgent;

use crate::event::Micros;

/// Time after which an expiration that has not been applied is proposed again. A leader drops its proposals while writes are
/// stopped, for example.
const PROPOSE_AGAIN_US: Micros = 1_000_000;

struct Lease {
    agent_epoch: u64,
    /// The time at which the lease expires or, once it has, at which its expiration is proposed again.
    expires_us: Micros,
    has_expired: bool,
}

/// Whether the sender of a heartbeat has a valid registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Current,
    /// The agent is registered under another epoch, was lost, or has left.
    Stale,
    Unknown,
}

#[derive(Default)]
pub struct Leases {
    /// Each agent's epoch and whether it is live, according to the applied state. Every node maintains this map.
    agents: BTreeMap<String, (u64, bool)>,
    leases: BTreeMap<String, Lease>,
    by_expiry: BTreeSet<(Micros, String)>,
    leading: bool,
    /// The time at which the leader last looked for expired leases.
    checked_us: Micros,
}

impl Leases {
    /// Records the agents whose rows have changed, as (id, epoch, whether it is live). Only a new registration gets a lease.
    pub fn agents_changed(&mut self, agents: &[(String, u64, bool)], now_us: Micros, lease_us: u64) {
        for (agent_id, agent_epoch, live) in agents {
            let before = self.agents.insert(agent_id.clone(), (*agent_epoch, *live));
            if before == Some((*agent_epoch, *live)) && !mutant::active("row-change-renews-lease") {
                continue;
            }
            if self.leading || mutant::active("lease-by-followers-clock") {
                self.drop_lease(agent_id);
                if *live {
                    self.grant(agent_id, *agent_epoch, now_us + lease_us);
                }
            }
        }
    }

    /// Replaces all known agents with those of a newly loaded state.
    pub fn reset_agents(&mut self, agents: &[(String, u64, bool)]) {
        self.agents = agents.iter().map(|(id, epoch, live)| (id.clone(), (*epoch, *live))).collect();
        self.stop_leading();
    }

    /// Starts tracking leases as the leader, and grants every live agent one full lease.
    pub fn start_leading(&mut self, now_us: Micros, lease_us: u64) {
        (self.leading, self.checked_us) = (true, now_us);
        if mutant::active("lease-by-followers-clock") {
            return;
        }
        self.leases.clear();
        self.by_expiry.clear();
        let live: Vec<_> =
            self.agents.iter().filter(|(_, (_, live))| *live).map(|(id, (epoch, _))| (id.clone(), *epoch)).collect();
        for (agent_id, epoch) in live {
            self.grant(&agent_id, epoch, now_us + lease_us);
        }
    }

    pub fn stop_leading(&mut self) {
        self.leading = false;
        if mutant::active("lease-by-followers-clock") {
            return;
        }
        self.leases.clear();
        self.by_expiry.clear();
    }

    pub fn live_agents(&self) -> usize {
        self.agents.values().filter(|(_, live)| *live).count()
    }

    pub fn standing(&self, agent_id: &str, agent_epoch: u64) -> Standing {
        match self.agents.get(agent_id) {
            None => Standing::Unknown,
            Some((epoch, true)) if *epoch == agent_epoch || mutant::active("renew-old-epoch") => Standing::Current,
            Some(_) => Standing::Stale,
        }
    }

    /// Extends an agent's lease. Returns false if the lease has already expired and its expiration is being proposed.
    pub fn extend(&mut self, agent_id: &str, expires_us: Micros) -> bool {
        let Some(lease) = self.leases.get_mut(agent_id).filter(|lease| !lease.has_expired) else { return false };
        if expires_us > lease.expires_us {
            self.by_expiry.remove(&(lease.expires_us, agent_id.to_owned()));
            lease.expires_us = expires_us;
            self.by_expiry.insert((expires_us, agent_id.to_owned()));
        }
        true
    }

    /// If the leader was paused for more than a quarter of a lease, extends all leases by the length of the pause. A paused
    /// leader cannot receive heartbeats. Call this once per tick, before [`Self::take_expired`].
    pub fn excuse_stall(&mut self, now_us: Micros, lease_us: u64, tick_us: u64) {
        let stalled_us = now_us.saturating_sub(std::mem::replace(&mut self.checked_us, now_us) + tick_us);
        if stalled_us > lease_us / 4 {
            for (expires_us, agent_id) in self.by_expiry.clone() {
                self.extend(&agent_id, (expires_us + stalled_us).min(now_us + lease_us));
            }
        }
    }

    pub fn is_any_due(&self, now_us: Micros) -> bool {
        self.by_expiry.first().is_some_and(|(at_us, _)| *at_us <= now_us)
    }

    /// Returns the agents whose expiration must be proposed now. Each comes with the time at which its lease expired, unless it
    /// has been returned before. A heartbeat cannot restore an expired lease, so the agent has to register again.
    pub fn take_expired(&mut self, now_us: Micros, limit: usize) -> Vec<(ExpiredAgent, Option<Micros>)> {
        let mut expired = Vec::new();
        while expired.len() < limit {
            let Some((at_us, _)) = self.by_expiry.first() else { break };
            if *at_us > now_us {
                break;
            }
            let Some((_, agent_id)) = self.by_expiry.pop_first() else { break };
            if let Some(lease) = self.leases.get_mut(&agent_id) {
                let expired_us = (!lease.has_expired).then_some(lease.expires_us);
                (lease.has_expired, lease.expires_us) = (true, now_us + PROPOSE_AGAIN_US);
                self.by_expiry.insert((lease.expires_us, agent_id.clone()));
                expired.push((ExpiredAgent { agent_id, agent_epoch: lease.agent_epoch }, expired_us));
            }
        }
        expired
    }

    fn grant(&mut self, agent_id: &str, agent_epoch: u64, expires_us: Micros) {
        self.leases.insert(agent_id.to_owned(), Lease { agent_epoch, expires_us, has_expired: false });
        self.by_expiry.insert((expires_us, agent_id.to_owned()));
    }

    fn drop_lease(&mut self, agent_id: &str) {
        if let Some(lease) = self.leases.remove(agent_id) {
            self.by_expiry.remove(&(lease.expires_us, agent_id.to_owned()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Leases, PROPOSE_AGAIN_US, Standing};

    #[test]
    fn a_new_leader_grants_a_full_lease_and_expires_agents_without_heartbeats() {
        let mut leases = Leases::default();
        leases.agents_changed(&[("a".to_owned(), 1, true)], 0, 4_000);
        leases.agents_changed(&[("b".to_owned(), 1, true)], 0, 4_000);
        assert!(leases.take_expired(u64::MAX, 10).is_empty(), "a follower must not expire leases");
        leases.start_leading(10_000, 4_000);
        assert!(leases.extend("a", 18_000));
        let expired = leases.take_expired(14_000, 10);
        assert_eq!(expired.len(), 1);
        assert_eq!((expired[0].0.agent_id.as_str(), expired[0].1), ("b", Some(14_000)));
        assert!(!leases.extend("b", 20_000), "an expired lease is not extended");
    }

    #[test]
    fn only_a_new_registration_restarts_a_lease() {
        let mut leases = Leases::default();
        leases.start_leading(0, 4_000);
        leases.agents_changed(&[("a".to_owned(), 1, true), ("b".to_owned(), 2, true)], 0, 4_000);
        leases.agents_changed(&[("a".to_owned(), 1, true), ("b".to_owned(), 3, true)], 3_000, 4_000);
        let expired: Vec<_> = leases.take_expired(7_000, 10).into_iter().map(|(one, at_us)| (one.agent_epoch, at_us)).collect();
        assert_eq!(expired, [(1, Some(4_000)), (3, Some(7_000))]);
    }

    #[test]
    fn an_expiration_is_proposed_until_it_is_applied() {
        let mut leases = Leases::default();
        leases.start_leading(0, 4_000);
        leases.agents_changed(&[("a".to_owned(), 1, true)], 0, 4_000);
        let (agent, _) = leases.take_expired(4_000, 10).remove(0);
        leases.agents_changed(&[("a".to_owned(), 1, true)], 5_000, 4_000);
        assert!(!leases.extend("a", 9_000), "the expiration may still be applied");
        assert_eq!(leases.take_expired(3_999 + PROPOSE_AGAIN_US, 10), []);
        assert_eq!(leases.take_expired(4_000 + PROPOSE_AGAIN_US, 10), [(agent, None)]);
        leases.agents_changed(&[("a".to_owned(), 1, false)], 5_000 + PROPOSE_AGAIN_US, 4_000);
        assert_eq!(leases.take_expired(10 * PROPOSE_AGAIN_US, 10), []);
    }

    #[test]
    fn a_stall_of_the_leader_does_not_count_against_leases() {
        let mut leases = Leases::default();
        leases.start_leading(0, 4_000);
        leases.agents_changed(&[("dead".to_owned(), 1, true), ("live".to_owned(), 2, true)], 0, 4_000);
        leases.excuse_stall(1_000, 4_000, 100);
        assert!(leases.extend("live", 24_000));
        leases.excuse_stall(20_000, 4_000, 100);
        assert_eq!(leases.take_expired(20_000, 10), []);
        let expired: Vec<_> = leases.take_expired(24_000, 10).into_iter().map(|(one, at_us)| (one.agent_epoch, at_us)).collect();
        assert_eq!(expired, [(1, Some(22_900)), (2, Some(24_000))]);
    }

    #[test]
    fn another_epoch_is_stale() {
        let mut leases = Leases::default();
        leases.agents_changed(&[("a".to_owned(), 2, true)], 0, 4_000);
        assert_eq!(leases.standing("a", 2), Standing::Current);
        assert_eq!(leases.standing("a", 1), Standing::Stale);
        assert_eq!(leases.standing("x", 1), Standing::Unknown);
        leases.agents_changed(&[("a".to_owned(), 2, false)], 0, 4_000);
        assert_eq!(leases.standing("a", 2), Standing::Stale);
    }
}
