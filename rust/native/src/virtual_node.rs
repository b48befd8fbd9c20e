//! The Python `VirtualNode` class: the real state machine and feed on rows in memory, without threads, a log or a clock. Tests and
//! benchmarks use it to run the scheduling policy in virtual time. `_native.pyi` documents its methods.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::command::{Assign, Assignment, Body, Forecast, OpenProposer, Revoke};
use codec::log::{Bootstrap, BootstrapMember};
use codec::{Command, EntryPayload, TaskId, json};
use machine::{Machine, Signal};
use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use runtime::feed::Feed;
use runtime::query;
use store::StateStore;
use store::memory::{MemoryDisk, MemoryState};

use crate::convert::{bytes, failed, invalid, query_error};
use crate::outcome::Outcome;
use crate::policy::{Others, PolicyBatch, assignments, direct_types, late_tasks, revocations};

const PROPOSER: u64 = 1;
const NODE_ID: &str = "virtual";
/// The wall time at cluster time 0.
const FIRST_WALL_US: u64 = 1_700_000_000_000_000;
const EXPIRED_MAX: usize = 1_000;

#[pyclass(module = "taskquorum_server._native")]
pub struct VirtualNode {
    /// Python may use or free an object on any thread, and a machine is not `Sync`.
    machine: Mutex<Machine>,
    state: MemoryState,
    feed: Feed,
    term: u64,
    sequence: u64,
    #[pyo3(get)]
    now_us: u64,
    /// The agents that have something to fetch.
    woken: BTreeSet<String>,
    /// The tasks that have ended, with their statuses.
    ended: Vec<(String, &'static str)>,
}

impl VirtualNode {
    fn apply(&mut self, bodies: Vec<Body>) -> PyResult<Vec<codec::Outcome>> {
        let commands = bodies.into_iter().map(|body| self.command(body)).collect();
        let index = self.machine.get_mut().applied_index() + 1;
        let payload = EntryPayload { cluster_us: self.now_us, wall_us: self.wall_us(), seed: index, commands };
        let applied = self.machine.get_mut().apply(&*self.state.view(), index, self.term, &payload).map_err(failed)?;
        self.state.write_owned(applied.changes).map_err(failed)?;
        self.feed.applied(&applied.signals, self.machine.get_mut());
        for signal in applied.signals {
            match signal {
                Signal::Assigned { agent, .. } | Signal::Command { agent, .. } => drop(self.woken.insert(agent.to_string())),
                Signal::Status { task, status } if status.ended() => self.ended.push((task.to_string(), status.name())),
                Signal::Quarantine { reason, .. } => return Err(failed(reason)),
                _ => {}
            }
        }
        Ok(applied.outcomes)
    }

    fn command(&mut self, body: Body) -> Command {
        if body.leader_only() {
            return Command { term: self.term, body: Some(body), ..Command::default() };
        }
        self.sequence += u64::from(!matches!(body, Body::OpenProposer(_)));
        let sequence = self.sequence;
        Command { proposer: PROPOSER, sequence, resolved_below: sequence, body: Some(body), ..Command::default() }
    }

    fn decide(&mut self, term: u64, body: Body) -> PyResult<()> {
        if term == self.term { self.apply(vec![body]).map(drop) } else { Ok(()) }
    }

    fn assign_beside(&mut self, term: u64, columns: [&[u8]; 5], mark: fn(&mut Assignment)) -> PyResult<()> {
        let [task_ids, epochs, agents, agent_epochs, terms] = columns;
        let mut items = assignments(&self.feed, task_ids, epochs, agents, agent_epochs, terms, Others::default())?;
        items.iter_mut().for_each(mark);
        self.decide(term, Body::Assign(Assign { items, direct: Vec::new() }))
    }
}

fn task_id(text: &str) -> PyResult<TaskId> {
    TaskId::parse(text).ok_or_else(|| invalid(format!("{text:?} is not a task id")))
}

#[pymethods]
impl VirtualNode {
    #[new]
    fn new(heartbeat_ms: u64) -> PyResult<Self> {
        let members = vec![BootstrapMember { node_id: NODE_ID.into(), raft_id: 1, address: "virtual:1".into() }];
        let state = MemoryState::new(&MemoryDisk::default());
        let bootstrap = Bootstrap {
            cluster_id: 1,
            members,
            wall_us: FIRST_WALL_US,
            machine_version: machine::MACHINE_VERSION,
            ..Bootstrap::default()
        };
        state.write_owned(Machine::bootstrap_rows(&bootstrap)).map_err(failed)?;
        let machine = Mutex::new(Machine::load(&*state.view()).map_err(failed)?);
        let feed = Feed::new(heartbeat_ms);
        let mut node = Self { machine, state, feed, term: 0, sequence: 0, now_us: 1, woken: BTreeSet::new(), ended: Vec::new() };
        node.elect()?;
        node.apply(vec![Body::OpenProposer(OpenProposer { node_id: NODE_ID.into() })])?;
        Ok(node)
    }

    #[getter]
    fn wall_us(&self) -> u64 {
        FIRST_WALL_US + self.now_us
    }

    fn elect(&mut self) -> PyResult<()> {
        self.term += 1;
        self.machine = Mutex::new(Machine::load(&*self.state.view()).map_err(failed)?);
        self.apply(Vec::new())?;
        self.feed.role(true, self.term, self.machine.get_mut());
        Ok(())
    }

    fn next_timer_us(&self) -> Option<u64> {
        let (cluster_us, wall_us) = self.machine.lock().next_due();
        cluster_us.into_iter().chain(wall_us.map(|at| at.saturating_sub(FIRST_WALL_US))).min()
    }

    fn advance(&mut self, to_us: u64) -> PyResult<()> {
        self.now_us = self.now_us.max(to_us);
        let due = self.machine.lock().due(self.now_us, self.wall_us(), EXPIRED_MAX);
        match due {
            Some(expire) => self.decide(self.term, Body::Expire(expire)),
            None => Ok(()),
        }
    }

    fn run(&mut self, commands: &[u8]) -> PyResult<Vec<Outcome>> {
        let outcomes = self.apply(json::commands(commands).map_err(invalid)?)?;
        Ok(outcomes.into_iter().map(Outcome).collect())
    }

    #[expect(clippy::needless_pass_by_value, reason = "PyO3 builds the vector")]
    fn beat(&self, loads: Vec<(String, [u16; 3])>) {
        self.feed.loads(&loads);
    }

    fn take_woken_agents(&mut self) -> Vec<String> {
        std::mem::take(&mut self.woken).into_iter().collect()
    }

    fn take_ended_tasks(&mut self) -> Vec<(String, &'static str)> {
        std::mem::take(&mut self.ended)
    }

    fn poll<'py>(
        &self,
        py: Python<'py>,
        agent_id: String,
        agent_epoch: u64,
        held: &[u8],
    ) -> PyResult<(Bound<'py, PyBytes>, Bound<'py, PyBytes>)> {
        let mut stream = query::AgentStream::new(agent_id, agent_epoch, String::new(), query::held(held).map_err(query_error)?);
        let polled = stream.poll(&*self.state.view(), usize::MAX, false).map_err(query_error)?;
        Ok((bytes(py, &polled.assignments), bytes(py, &polled.commands)))
    }

    fn task<'py>(&self, py: Python<'py>, id: &str) -> PyResult<Option<Bound<'py, PyBytes>>> {
        let task = query::task(&*self.state.view(), task_id(id)?, query::Include::default()).map_err(query_error)?;
        Ok(task.map(|task| bytes(py, &task)))
    }

    fn policy_wait(&self, timeout_ms: u64) -> Option<PolicyBatch> {
        let mut batch = self.feed.wait(Duration::from_millis(timeout_ms))?;
        // The feed measures these on the real clock.
        batch.columns.load_age_ms.fill(0);
        batch.columns.direct_us.fill(0);
        Some(batch.into())
    }

    #[expect(clippy::too_many_arguments, reason = "each column is a separate argument")]
    fn policy_assign(
        &mut self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
        others: &[u8],
        other_terms: &[u8],
        direct: &[u8],
    ) -> PyResult<()> {
        let others = Others { agents: others, terms: other_terms };
        let items = assignments(&self.feed, task_ids, epochs, agents, agent_epochs, terms, others)?;
        self.decide(term, Body::Assign(Assign { items, direct: direct_types(&self.feed, direct)? }))
    }

    fn policy_clone(
        &mut self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
    ) -> PyResult<()> {
        self.assign_beside(term, [task_ids, epochs, agents, agent_epochs, terms], |item| item.clone = true)
    }

    fn policy_fetch_ahead(
        &mut self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        agents: &[u8],
        agent_epochs: &[u8],
        terms: &[u8],
    ) -> PyResult<()> {
        self.assign_beside(term, [task_ids, epochs, agents, agent_epochs, terms], |item| item.ahead = true)
    }

    fn policy_revoke(&mut self, term: u64, task_ids: &[u8], epochs: &[u8], agents: &[u8], reasons: &[u8]) -> PyResult<()> {
        let items = revocations(&self.feed, task_ids, epochs, agents, reasons)?;
        self.decide(term, Body::Revoke(Revoke { items }))
    }

    fn policy_forecast(
        &mut self,
        term: u64,
        task_ids: &[u8],
        epochs: &[u8],
        ends_in_ms: &[u8],
        graph_ends_in_ms: &[u8],
    ) -> PyResult<()> {
        let tasks = late_tasks(task_ids, epochs, ends_in_ms, graph_ends_in_ms)?;
        self.decide(term, Body::Forecast(Forecast { tasks }))
    }
}
