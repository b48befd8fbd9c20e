//! A steady stream of trivial tasks as the SDK produces it, and the cost of applying it.
//!
//! Each round is three log entries: one submits tasks, one assigns the oldest tasks of a backlog, and one completes them. Retention
//! deletes tasks and events as fast as they are created, so the costs cover a task's whole life.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use codec::command::{Amount, Assign, Assignment, Body, Complete, OpenProposer, RegisterAgent, Submit, TaskSpec};
use codec::document::Retention as Limits;
use codec::log::{Bootstrap, BootstrapMember};
use codec::row::{self, Cf, Change, MetaRow, ReadError, StateRead};
use codec::{Command, EntryPayload, TaskId};
use machine::{Batch, Machine, RetentionCursor};

/// Number of tasks that wait for an agent, and also the number of ended tasks that are kept.
const BACKLOG: u64 = 4_000;
/// Number of tasks between two retention commands.
const RETENTION_TASKS: u64 = 500;
const TASK_INTERVAL_US: u64 = 100;
const START_WALL_US: u64 = 1_700_000_000_000_000;
const AGENTS: [&str; 2] = ["agent-0123456789", "agent-abcdefghij"];

/// Wraps the system allocator and counts each thread's allocations.
struct Counting;

thread_local!(static ALLOCATIONS: Cell<u64> = const { Cell::new(0) });

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: `System` has the same requirements as this method, and the caller guarantees them.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: `System` has the same requirements as this method, and the caller guarantees them.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: `System` has the same requirements as this method, and the caller guarantees them.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// Returns the CPU time that this thread has used.
fn cpu_time() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer refers to a local variable that outlives the call.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut now) }, 0);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

#[derive(Default)]
struct Rows([BTreeMap<Vec<u8>, Vec<u8>>; Cf::ALL.len()]);

impl StateRead for Rows {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0[cf as usize].get(key).cloned())
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        let rows = self.0[cf as usize].range::<[u8], _>((Bound::Included(start.max(prefix)), Bound::Unbounded));
        let _ = rows.take_while(|(key, _)| key.starts_with(prefix)).all(|(key, value)| visit(key, value));
        Ok(())
    }
}

/// The total cost of some work. `rows` counts both writes and deletes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub spent: Duration,
    pub allocations: u64,
    pub rows: u64,
    pub bytes: u64,
}

impl std::ops::AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.spent += other.spent;
        self.allocations += other.allocations;
        self.rows += other.rows;
        self.bytes += other.bytes;
    }
}

/// Runs `work`, and returns its result and its cost in time and allocations.
#[inline(never)]
fn measured<T>(work: impl FnOnce() -> T) -> (T, Cost) {
    let (started, before) = (cpu_time(), ALLOCATIONS.get());
    let result = work();
    (result, Cost { spent: cpu_time() - started, allocations: ALLOCATIONS.get() - before, ..Cost::default() })
}

/// A state machine on rows in memory, with one open proposer.
pub struct Run {
    pub machine: Machine,
    rows: Rows,
    sequence: u64,
    wall_us: u64,
}

impl Run {
    pub fn new(machine_version: u32) -> Self {
        let member = BootstrapMember { node_id: "n1".into(), raft_id: 1, address: "localhost:1".into() };
        let bootstrap = Bootstrap {
            disk_bytes: 0,
            cluster_id: 1,
            members: vec![member],
            wall_us: START_WALL_US,
            seed: None,
            machine_version: machine::MACHINE_VERSION,
        };
        let mut rows = Rows::default();
        for Change { cf, key, value } in Machine::bootstrap_rows(&bootstrap) {
            rows.0[cf as usize].insert(key, value.unwrap_or_default());
        }
        for meta in rows.0[Cf::Meta as usize].values_mut() {
            *meta = row::encode(&MetaRow { machine_version, ..row::decode(meta).expect("a meta row") });
        }
        let machine = Machine::load(&rows).expect("the first rows load");
        let mut run = Self { machine, rows, sequence: 0, wall_us: START_WALL_US };
        run.entry(vec![Body::OpenProposer(OpenProposer { node_id: "n1".into() })]);
        run
    }

    /// Registers an agent and returns its epoch.
    pub fn register(&mut self, agent_id: &str, slots: u64) -> u64 {
        let resources = vec![Amount { name: "slots".into(), amount: slots }];
        let agent = RegisterAgent { agent_id: agent_id.into(), node_id: "n1".into(), resources, ..RegisterAgent::default() };
        self.entry(vec![Body::RegisterAgent(agent)]);
        self.machine.agent(agent_id).expect("the agent is registered").row().agent_epoch
    }

    /// Applies one log entry as a batch of its own, and returns its cost. Every command must succeed.
    pub fn entry(&mut self, bodies: Vec<Body>) -> Cost {
        let resolved_below = self.sequence + 1;
        let commands = bodies.into_iter().map(|body| self.command(body, resolved_below)).collect();
        self.wall_us += 1;
        let index = self.machine.applied_index() + 1;
        let payload = EntryPayload { cluster_us: self.wall_us - START_WALL_US, wall_us: self.wall_us, seed: index, commands };
        let (changes, mut cost) = measured(|| {
            let mut batch = Batch::default();
            let outcomes = self.machine.apply_in(&mut batch, &self.rows, index, 1, &payload).expect("memory can be read");
            assert!(outcomes.iter().all(|outcome| outcome.is_accepted() && outcome.detail.is_empty()), "{:?}", outcomes[0]);
            self.machine.end(batch).0
        });
        for Change { cf, key, value } in changes {
            cost.rows += 1;
            cost.bytes += (key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
            match value {
                Some(value) => self.rows.0[cf as usize].insert(key, value),
                None => self.rows.0[cf as usize].remove(&key),
            };
        }
        cost
    }

    fn command(&mut self, body: Body, resolved_below: u64) -> Command {
        if body.leader_only() {
            return Command { term: 1, body: Some(body), ..Command::default() };
        }
        if matches!(body, Body::OpenProposer(_)) {
            return Command { proposer: 1, body: Some(body), ..Command::default() };
        }
        self.sequence += 1;
        Command { proposer: 1, sequence: self.sequence, resolved_below, body: Some(body), ..Command::default() }
    }
}

/// The costs of a stream of tasks, by stage.
#[derive(Debug, Default)]
pub struct Costs {
    pub submit: Cost,
    pub assign: Cost,
    pub complete: Cost,
    /// The leader's search for the tasks and events to delete.
    pub select: Cost,
    pub delete: Cost,
}

impl Costs {
    /// Returns the cost up to the tasks' completion.
    pub fn work(&self) -> Cost {
        let mut sum = self.submit;
        sum += self.assign;
        sum += self.complete;
        sum
    }

    pub fn retention(&self) -> Cost {
        let mut sum = self.select;
        sum += self.delete;
        sum
    }
}

/// Returns an id like a UUID of version 7: a time in milliseconds, followed by scattered bits.
fn id(n: u64) -> Vec<u8> {
    let ms = (START_WALL_US + n * TASK_INTERVAL_US) / 1_000;
    TaskId(((u128::from(ms) << 80) | u128::from(n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).to_be_bytes()).to_vec()
}

fn submit(n: u64) -> Body {
    let payload = format!("{{\"args\":[{n:>8}]}}").into_bytes();
    let spec = TaskSpec { id: id(n), task_type: "summarize".into(), payload, ..TaskSpec::default() };
    Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks: vec![spec], ..Submit::default() })
}

fn complete(n: u64) -> Body {
    let (agent_id, result) = (AGENTS[n as usize % AGENTS.len()].into(), format!("{n:>8}").into_bytes());
    Body::Complete(Complete { task_id: id(n), epoch: 1, agent_id, result, ..Complete::default() })
}

/// Returns the costs of `tasks` tasks once the stream is steady. `per_entry` must divide 500, which must divide `tasks`.
pub fn stream(machine_version: u32, tasks: u64, per_entry: u64) -> Costs {
    let mut run = Run::new(machine_version);
    let epochs = AGENTS.map(|agent_id| run.register(agent_id, per_entry));
    let assignment = |n: u64| {
        let at = n as usize % AGENTS.len();
        let (agent_id, agent_epoch) = (AGENTS[at].into(), epochs[at]);
        Assignment { task_id: id(n), agent_id, agent_epoch, terms: vec![1; 6], ..Assignment::default() }
    };
    let limits = Limits { tasks_max: BACKLOG, events_max: 2 * BACKLOG, ..Limits::default() };
    let (mut costs, mut cursor, warm_up) = (Costs::default(), RetentionCursor::default(), 2 * BACKLOG);
    for first in (0..warm_up + tasks).step_by(per_entry as usize) {
        if first == warm_up {
            costs = Costs::default();
        }
        run.wall_us += per_entry * TASK_INTERVAL_US;
        costs.submit += run.entry((first..first + per_entry).map(submit).collect());
        let Some(oldest) = first.checked_sub(BACKLOG) else { continue };
        let items = (oldest..oldest + per_entry).map(assignment).collect();
        costs.assign += run.entry(vec![Body::Assign(Assign { items, ..Assign::default() })]);
        costs.complete += run.entry((oldest..oldest + per_entry).map(complete).collect());
        while (first + per_entry).is_multiple_of(RETENTION_TASKS) {
            let (found, cost) = measured(|| run.machine.retention(&run.rows, &limits, usize::MAX, &mut cursor));
            costs.select += cost;
            let Some(found) = found.expect("memory can be read") else { break };
            costs.delete += run.entry(vec![Body::Retention(found)]);
        }
    }
    assert_eq!(run.machine.meta().tasks_forgotten, tasks, "retention keeps up");
    costs
}
