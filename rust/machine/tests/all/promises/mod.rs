//! Runs generated histories that combine task fields with operators' actions, and reports the promises that they break.
//!
//! A history consists of scenario lines, so a failure prints a script in the syntax of `tests/scenarios`.

mod generator;
mod observer;
mod turns;

use std::panic::{AssertUnwindSafe, catch_unwind};

use codec::command::{Body, RaiseVersion};
use codec::row::Status;
use codec::{Refusal, TaskId};

use self::observer::Observer;
pub use self::observer::Promise;
use crate::common::{Cluster, seeded};
use crate::script::{Scenario, Words};

const AGENTS: [&str; 3] = ["a", "b", "c"];
const ACTIONS: u64 = 200;
const SLOTS: usize = 2;
const STOP_MS: u64 = 2_000;
/// The only key that tasks read.
const KEY: &str = "price";
/// The resource whose writers all have the rule that the newest task cancels older ones.
const SITE: &str = "site";

pub struct Run {
    pub scenario: Scenario,
    pub observer: Observer,
    script: Vec<String>,
    /// True if most submitted tasks are turns of sessions.
    has_sessions: bool,
}

fn register(agent: &str) -> String {
    format!("agent {agent} slots={SLOTS} stop_ms={STOP_MS}")
}

impl Run {
    fn new(machine_version: u32) -> Self {
        let scenario = Scenario { cluster: Cluster::of_version(machine_version), ..Scenario::new() };
        let mut run = Self { scenario, observer: Observer::default(), script: Vec::new(), has_sessions: false };
        AGENTS.iter().for_each(|agent| run.apply(register(agent)));
        run.apply("document schedule s {} next=1".into());
        run.script.clear();
        run
    }

    /// Generates and runs one history. If `upgrades` is true, the machine version is raised halfway. All remaining tasks then
    /// get the chance to finish.
    pub fn of(machine_version: u32, seed: u64, upgrades: bool) -> Self {
        Self::new(machine_version).generate(seed, upgrades)
    }

    pub fn with_sessions(seed: u64) -> Self {
        Self { has_sessions: true, ..Self::new(machine::MACHINE_VERSION) }.generate(seed, false)
    }

    fn generate(self, seed: u64, upgrades: bool) -> Self {
        let mut run = self;
        for at in 0..ACTIONS {
            if upgrades && at == ACTIONS / 2 {
                run.scenario.cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: machine::MACHINE_VERSION })]);
            }
            generator::action(&run, seed * ACTIONS + at).into_iter().for_each(|line| run.apply(line));
        }
        run.finish();
        run
    }

    /// Returns the broken promises, and the lines of the script that are needed to break them.
    pub fn shrink(mut self) -> String {
        for length in [32, 8, 2, 1, 1] {
            for start in (0..self.script.len()).step_by(length).rev() {
                let mut shorter = Self::new(machine::MACHINE_VERSION);
                let kept = self.script.iter().take(start).chain(self.script.iter().skip(start + length));
                kept.for_each(|line| shorter.apply(line.clone()));
                shorter.finish();
                if shorter.observer.broken.keys().next() == self.observer.broken.keys().next() {
                    self = shorter;
                }
            }
        }
        format!("{:?}\n{}", self.observer.broken, self.script.join("\n"))
    }

    fn apply(&mut self, line: String) {
        let body = self.scenario.line(&line);
        let cluster = &mut self.scenario.cluster;
        let confirms_stops = cluster.machine.meta().machine_version >= machine::CONSTRAINTS_VERSION;
        let is_supported = confirms_stops || !matches!(body, Body::ConfirmStop(_));
        let outcome = if is_supported { cluster.run(vec![body]).outcomes.remove(0) } else { codec::Outcome::default() };
        if outcome.refusal == Refusal::InternalInvariant as i32 {
            self.observer.broken.entry(Promise::NoInternalError).or_insert(outcome.detail);
            self.script.push(line);
        } else if outcome.is_accepted() {
            self.name_clones();
            self.observer.observe(&self.scenario, &Words::of(line.split(';').next().expect("a verb")));
            self.script.push(line);
        }
    }

    fn name_clones(&mut self) {
        for id in self.scenario.cluster.machine.tasks().map(|(id, _)| id).filter(|id| !self.observer.rows.contains_key(id)) {
            if let Ok(original) = TaskId::from_slice(&self.scenario.cluster.row(id).expect("a row").clone_of) {
                let name = format!("{}c{}", self.scenario.name(original), self.observer.rows[&original].epoch);
                self.scenario.names.insert(name, id);
            }
        }
    }

    /// Turns a failed check into a broken promise, so that its script can be shrunk.
    fn check_rows(&mut self) {
        let cluster = &self.scenario.cluster;
        let check = AssertUnwindSafe(|| [cluster, &seeded(cluster)].map(Cluster::check));
        if catch_unwind(check).is_err() {
            self.observer.broken.entry(Promise::NoInternalError).or_insert("the rows are inconsistent".into());
        }
    }

    fn assign_if_ready(&mut self, id: TaskId, agent: &str) {
        let row = &self.observer.rows[&id];
        if row.status() == Status::Ready && row.held_back == 0 {
            self.apply(format!("assign {} {agent}", self.scenario.name(id)));
        }
    }

    /// Completes every task that can run. A task that remains is stuck.
    fn finish(&mut self) {
        self.check_rows();
        let (mut quiet_rounds, lines) = (0, self.script.len());
        for _ in 0..500 {
            let before = self.observer.rows.clone();
            for id in before.keys() {
                let name = self.scenario.name(*id);
                match self.observer.rows[id].status() {
                    Status::Ready => AGENTS.iter().for_each(|agent| self.assign_if_ready(*id, agent)),
                    Status::Parked => self.apply(format!("cancel {name}")),
                    _ => {}
                }
                if self.observer.rows[id].status().held() {
                    self.apply(generator::completion(self, *id));
                }
            }
            self.apply("wait 30000".into());
            quiet_rounds = if before == self.observer.rows { quiet_rounds + 1 } else { 0 };
            if quiet_rounds == 30 || self.scenario.cluster.machine.tasks().next().is_none() {
                break;
            }
        }
        self.script.truncate(lines);
        self.check_rows();
        for (id, _) in self.scenario.cluster.machine.tasks() {
            self.observer.broken.entry(Promise::EveryTaskEnds).or_insert(self.scenario.name(id));
        }
    }
}
