//! The fault and the workload of [`crate::Profile::Sick`]. Disks are slow or stalled for many seconds, while tasks
//! arrive at a steady rate.

use codec::command::{Body, Submit, TaskSpec};
use node::{Event, Service};

use crate::client::{TENANT, task_id};
use crate::disk::Crash;
use crate::fault::Planned;
use crate::invariant::Violation;
use crate::invariant::progress::Demands;
use crate::profile::Kind;
use crate::queue::Time;
use crate::rng::Rng;
use crate::world::{SimEvent, World};

/// The cluster has formed and the agents have registered by this time.
pub(crate) const START_US: Time = 4_000_000;
const SUBMIT_US: Time = 100_000;
/// Tasks complete again within this time if only one node is sick.
const RECOVERY_US: Time = 3_000_000;
const KINDS: &[(Kind, u32)] =
    &[(Kind::SickLog, 4), (Kind::SickState, 3), (Kind::SlowLogs, 2), (Kind::SlowLogsKillLeader, 1), (Kind::StalledStates, 1)];

/// Returns the only fault of a run.
pub(crate) fn plan(rng: &mut Rng) -> Planned {
    let kind = rng.weighted(KINDS);
    let lasts = if kind == Kind::SlowLogsKillLeader { 40_000_000 } else { rng.range(8_000_000, 20_000_000) };
    Planned::new(0, kind, START_US + rng.below(4_000_000), lasts, rng.number())
}

impl World {
    pub(crate) fn sicken(&mut self, kind: Kind, leader: usize, lasts: Time, dice: &mut Rng) {
        let until = self.now + lasts;
        let mut demands = Demands { gap_us: RECOVERY_US, elections: 0, keeps_leases: true, until };
        match kind {
            Kind::SickLog | Kind::SickState => {
                let sick = if dice.chance(5_000) { leader } else { self.some_node(dice.number()) };
                demands.elections = u64::from(sick == leader);
                self.sicken_one(kind, sick, until, dice);
            }
            Kind::StalledStates => {
                // The leader holds all heartbeats until it has applied the registration of the restarted agent.
                self.hosts.iter_mut().for_each(|host| host.apply_stalled_until = until);
                self.invariants.progress.restarted = Some(self.agents[0].id.clone());
                self.crash_agent(0);
                demands = Demands { gap_us: Time::MAX, elections: 1, keeps_leases: false, until };
            }
            _ => {
                let sync_us = dice.range(700_000, 1_400_000);
                // The disks are alike but not equal. None is slow enough to lose its leadership.
                self.hosts.iter_mut().for_each(|host| host.slow_disk = (dice.range(sync_us * 2 / 3, sync_us), until));
                demands.gap_us += 6 * sync_us;
                if kind == Kind::SlowLogsKillLeader {
                    self.crash(leader, Crash::Kill, lasts);
                    demands = Demands { gap_us: 35_000_000, elections: u64::MAX, keeps_leases: false, until };
                }
            }
        }
        let elections = self.invariants.election.elections();
        self.invariants.progress.demand(demands, elections, self.now);
    }

    fn sicken_one(&mut self, kind: Kind, sick: usize, until: Time, dice: &mut Rng) {
        let host = &mut self.hosts[sick];
        match kind {
            Kind::SickState => host.apply_stalled_until = until,
            _ if dice.chance(6_000) => host.disk_stalled_until = until,
            _ => host.slow_disk = (dice.range(2_500_000, 5_000_000), until),
        }
        // Agents start at the first address in their list, so a whole fleet can be on one node.
        if dice.chance(5_000) {
            (0..self.agents.len()).for_each(|agent| self.send_agent_to(agent, sick));
        }
    }

    /// Submits one plain task through any node, and checks that the cluster makes progress.
    pub(crate) fn submit_steadily(&mut self) -> Result<(), Violation> {
        let now = self.now;
        if now >= self.budget.fault_us {
            return Ok(());
        }
        self.queue.push(now + SUBMIT_US, SimEvent::Steady);
        let drawn = self.fault_rng.number();
        let node = self.some_node(drawn);
        let id = task_id(&mut self.fault_rng, now);
        let task = TaskSpec { id: id.to_vec(), task_type: "work".into(), payload: b"7".to_vec(), ..TaskSpec::default() };
        let bodies = vec![Body::Submit(Submit { tenant: TENANT.into(), tasks: vec![task], ..Submit::default() })];
        let (token, deadline_us) = (self.token(), self.hosts[node].clock.mono_us(now) + 10_000_000);
        self.notify(node, Event::Propose { token, bodies, deadline_us });
        let elections = self.invariants.election.elections();
        self.invariants.progress.look(&self.agents, elections, now).map_err(|broken| broken.at(now))
    }

    /// A slow node ends its agents' streams and requests, and the agents continue at the next node.
    pub(crate) fn service_changed(&mut self, at: usize, service: Service) {
        self.trace.say(self.now, || format!("n{}: {service:?}", at + 1));
        let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != at && self.hosts[*other].up()).collect();
        let Some(next) = others.iter().find(|other| **other > at).or(others.first()).filter(|_| service.is_slow) else { return };
        for agent in 0..self.agents.len() {
            if self.agents[agent].node == at {
                self.send_agent_to(agent, *next);
            }
        }
    }
}
