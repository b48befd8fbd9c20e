//! Sets up the simulated cluster for one seed, runs it and builds the report.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::agent::Agent;
use crate::client::Client;
use crate::ending::Phase;
use crate::fault;
use crate::invariant::{Invariants, Violation};
use crate::network::Network;
use crate::profile::{Kind, Profile};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::scale::{self, Lags};
use crate::sickness;
use crate::trace::Trace;
use crate::world::{Options, Report, SimEvent, World};

/// Minimum number of events in a run. A run with fewer events, operations or faults indicates a bug in the simulator itself.
const EVENTS_MIN: u64 = 10_000;
const OPERATIONS_MIN: u32 = 300;
const FAULTS_MIN: u32 = 20;

/// Runs one seed. A panic in the code under test is reported as a violation.
pub fn run(options: &Options) -> Report {
    let mut world = World::new(options);
    let ended = catch_unwind(AssertUnwindSafe(|| world.begin_and_run()));
    let violation = match ended {
        Ok(Ok(())) => world.too_small(),
        Ok(Err(violation)) => Some(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned())).unwrap_or_default();
            Some(world.violation("panic", text))
        }
    };
    let mut report = std::mem::take(&mut world.report);
    report.violation = violation;
    report.trace = world.trace.hash();
    report.events = world.trace.events;
    report.tasks = world.invariants.tasks.known().len() as u32;
    (report.answers, report.last_attempts) = (world.invariants.journal.answers, world.invariants.journal.last_attempts());
    report.hits = world.invariants.reuse.hits;
    (report.steps, report.wakes) = (world.invariants.steps.recorded() as u32, world.invariants.wakes.woken);
    report.elections = world.invariants.election.elections();
    report.entries = world.invariants.replay.last();
    report.lag_p99_us = world.lags.as_mut().map(Lags::worst_p99_us);
    report.simulated_ms = world.now / 1_000;
    report
}

impl World {
    fn new(options: &Options) -> Self {
        let stream = |n| Rng::new(options.seed ^ (options.voters as u64) << 56 ^ (options.profile as u64) << 48, n);
        let mut rng = stream(1);
        let mut budget = options.profile.budget(&mut rng);
        let mut plan = fault::plan(&budget, &mut stream(2));
        if options.profile == Profile::Sick {
            let fault = sickness::plan(&mut stream(2));
            budget.fault_us = fault.at + fault.lasts;
            plan = vec![fault];
        }
        if options.profile == Profile::Disk && options.voters >= 3 {
            plan.extend(fault::once(Kind::Rot, (50_000, 500_000), &budget, &mut stream(5)));
        }
        if options.profile == Profile::Partition && options.voters >= 5 {
            plan.extend(fault::once(Kind::SlowMinority, (1_500_000, 2_500_000), &budget, &mut stream(5)));
        }
        if stream(6).chance(5_000) {
            budget.message_bytes_max = 1 << 10;
        }
        if let Some(kept) = &options.faults {
            plan.retain(|planned| kept.contains(&planned.number));
        }
        let lags = (options.profile == Profile::Scale).then(Lags::default);
        plan.retain(|_| lags.is_none());
        let members = options.voters + options.observers;
        let clients = (0..budget.clients).map(|n| Client::new(n % members, stream(100 + n as u64))).collect();
        let agents = (0..budget.agents).map(|n| Agent::new(n, n % members, stream(200 + n as u64))).collect();
        let mut invariants = Invariants::default();
        invariants.liveness.is_checked = budget.is_unattended;
        Self {
            options: options.clone(),
            network: Network::new(members + budget.spares, &budget, stream(3)),
            budget,
            now: 0,
            queue: Queue::default(),
            hosts: Vec::new(),
            clients,
            agents,
            plan,
            invariants,
            trace: Trace::new(options.print),
            report: Report::default(),
            phase: Phase::Faults,
            next_token: 0,
            next_transfer: 0,
            rng,
            fault_rng: stream(4),
            lost: None,
            asked_away: BTreeSet::new(),
            lags,
        }
    }

    fn begin_and_run(&mut self) -> Result<(), Violation> {
        self.make_hosts();
        for at in 0..self.options.voters + self.options.observers {
            self.now = 1_000;
            let when = 1_000 + self.rng.below(100_000);
            self.queue.push(when, SimEvent::Restart { at, number: 0 });
        }
        for (planned, fault) in self.plan.iter().enumerate() {
            self.queue.push(fault.at, SimEvent::Fault { planned });
        }
        for client in 0..self.clients.len() {
            let (first, apart) =
                if self.lags.is_some() { (scale::START_US, scale::PERIOD_US / scale::CLIENTS as u64) } else { (200_000, 10_000) };
            self.queue.push(first + apart * client as u64, SimEvent::Client { client, serial: 0 });
        }
        for agent in 0..self.agents.len() {
            self.agent_starts(agent);
        }
        if self.options.profile == Profile::Sick {
            self.queue.push(sickness::START_US / 2, SimEvent::Steady);
        }
        self.queue.push(self.budget.fault_us, SimEvent::Phase);
        self.run()
    }

    /// Returns a violation if the run had too few events, operations or faults to be a meaningful test. Runs that were reduced on
    /// purpose are exempt.
    fn too_small(&self) -> Option<Violation> {
        let shrunk = self.options.faults.is_some() || self.options.operations.is_some();
        let (events, operations, faults) = (self.trace.events, self.report.operations, self.report.faults);
        let has_many_faults = !matches!(self.options.profile, Profile::Scale | Profile::Sick);
        let small = events < EVENTS_MIN || operations < OPERATIONS_MIN || (faults < FAULTS_MIN && has_many_faults);
        (small && !shrunk).then(|| {
            let text = format!("the run had only {events} events, {operations} operations and {faults} faults");
            self.violation("size of a run", text)
        })
    }
}
