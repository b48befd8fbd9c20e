//! What one thread takes to apply a command: submit, assign, start and complete of many tasks, packed as a leader packs them, the
//! changes built and written to rows in memory. Then the same for tasks that are handed over as they are submitted; what a node
//! of a graph costs: submitted, added by a running task, and worked off in order. At last, what it costs to find out whether a new
//! task clashes with those that are there over what it reads and writes.
//!
//! `cargo run --release -p machine --example apply_rate [TASKS [plain]]`: `plain` leaves the graphs and claims out.
//!
//! Times are the thread's own, and yet depend on who else uses the machine. Allocations and bytes don't, nor do instructions, which
//! valgrind counts: `valgrind --tool=callgrind --collect-atstart=no --toggle-collect='*apply_in*' .../apply_rate 2000 plain`.

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use codec::command::*;
use codec::log::{Bootstrap, BootstrapMember};
use codec::row::{Cf, Change, ReadError, StateRead};
use codec::{Command, EntryPayload, TaskId};
use machine::Machine;

const COMMANDS_AN_ENTRY: usize = 64;
const AGENTS: u64 = 100;
/// Tasks that are under way at a time.
const ROUND: usize = 128;
const GRAPH_NODES: u64 = 5_000;

/// Counts what is asked of the system's allocator.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call is passed on as it came.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: the caller's promises are those that the system asks for.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// What this thread has had of a processor.
fn cpu_time() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local that lives through the call.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut now) }, 0);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

#[derive(Default)]
struct Rows(BTreeMap<(Cf, Vec<u8>), Vec<u8>>);

impl StateRead for Rows {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0.get(&(cf, key.to_vec())).cloned())
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        for ((family, key), value) in self.0.range((cf, start.max(prefix).to_vec())..) {
            if *family != cf || !key.starts_with(prefix) || !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

struct Run {
    machine: Machine,
    rows: Rows,
    index: u64,
    sequence: u64,
    spent: Duration,
    cost: Cost,
}

/// What commands have cost.
#[derive(Clone, Copy, Default)]
struct Cost {
    commands: u64,
    spent: Duration,
    allocations: u64,
    rows: u64,
    row_bytes: u64,
}

impl Cost {
    fn add(&mut self, other: Self) {
        self.commands += other.commands;
        self.spent += other.spent;
        self.allocations += other.allocations;
        self.rows += other.rows;
        self.row_bytes += other.row_bytes;
    }

    /// Prints it for one command.
    fn print(&self, what: &str) {
        let each = |sum: u64| sum / self.commands.max(1);
        let (ns, allocations) = (each(self.spent.as_nanos() as u64), each(self.allocations));
        println!(
            "{what:>8}: {ns:>6} ns, {allocations:>3} allocations, {} rows of {} bytes",
            each(self.rows),
            each(self.row_bytes)
        );
    }
}

impl Run {
    fn entry(&mut self, bodies: Vec<Body>) {
        self.cost.commands += bodies.len() as u64;
        let commands = bodies.into_iter().map(|body| self.command(body)).collect();
        self.index += 1;
        let payload = EntryPayload { cluster_us: self.index * 100, wall_us: self.index * 100, seed: self.index, commands };
        let (started, before) = (cpu_time(), ALLOCATIONS.load(Ordering::Relaxed));
        let applied = self.machine.apply(&self.rows, self.index, 1, &payload).expect("memory can be read");
        let spent = cpu_time() - started;
        self.spent += spent;
        self.cost.spent += spent;
        self.cost.allocations += ALLOCATIONS.load(Ordering::Relaxed) - before;
        self.cost.rows += applied.changes.len() as u64;
        assert!(applied.outcomes.iter().all(|o| o.is_accepted() && o.detail.is_empty()), "{:?}", applied.outcomes[0]);
        for Change { cf, key, value } in applied.changes {
            self.cost.row_bytes += (key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
            match value {
                Some(value) => self.rows.0.insert((cf, key), value),
                None => self.rows.0.remove(&(cf, key)),
            };
        }
    }

    /// Applies commands in entries as a leader packs them, and says what they cost.
    fn entries(&mut self, bodies: impl Iterator<Item = Body>) -> Cost {
        let mut bodies = bodies.peekable();
        self.cost = Cost::default();
        while bodies.peek().is_some() {
            self.entry(bodies.by_ref().take(COMMANDS_AN_ENTRY).collect());
        }
        self.cost
    }

    fn command(&mut self, body: Body) -> Command {
        if body.leader_only() {
            return Command { term: 1, body: Some(body), ..Command::default() };
        }
        if matches!(body, Body::OpenSession(_)) {
            return Command { session: 1, body: Some(body), ..Command::default() };
        }
        self.sequence += 1;
        let resolved_below = self.sequence.saturating_sub(200);
        Command { session: 1, sequence: self.sequence, resolved_below, body: Some(body), ..Command::default() }
    }
}

fn id(n: u64) -> TaskId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&n.to_be_bytes());
    TaskId(bytes)
}

fn complete(n: u64, agent_id: String) -> Body {
    Body::Complete(Complete { task_id: id(n).to_vec(), epoch: 1, agent_id, result: vec![b'y'; 100], ..Complete::default() })
}

fn submit(n: u64) -> Body {
    let spec = TaskSpec { id: id(n).to_vec(), task_type: "summarize".into(), payload: vec![b'x'; 100], ..TaskSpec::default() };
    Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks: vec![spec], ..Submit::default() })
}

/// Tasks of a graph, of which each but the first few waits for two before it.
fn graph(first: u64, nodes: u64) -> Vec<TaskSpec> {
    let before = |n: u64| [8, 11].into_iter().filter(move |back| n >= first + back).map(move |back| id(n - back).to_vec());
    (first..first + nodes)
        .map(|n| TaskSpec {
            id: id(n).to_vec(),
            name: format!("node-{}", n - first),
            task_type: "summarize".into(),
            payload: vec![b'x'; 100],
            dependencies: before(n).collect(),
            ..TaskSpec::default()
        })
        .collect()
}

/// Prints what each node of graphs of `nodes` costs to apply.
fn graphs(run: &mut Run, first: u64, nodes: u64, agent_id: &str, agent_epoch: u64) {
    const GRAPHS: u64 = 8;
    let told = |run: &mut Run, what: &str, count: u64| {
        let each = std::mem::take(&mut run.spent).as_secs_f64() * 1e6 / count as f64;
        println!("{what:>8}: {each:>5.2} µs a node, {GRAPHS} graphs of {nodes} nodes, 2 dependencies each");
    };
    run.spent = Duration::ZERO;
    let parent = |at: u64| first + at * (nodes + 1);
    for at in 0..GRAPHS {
        let whole =
            TaskSpec { join: Some(Join::default()), id: id(parent(at)).to_vec(), task_type: "dag".into(), ..TaskSpec::default() };
        let children = graph(parent(at) + 1, nodes);
        let child = |spec: TaskSpec| TaskSpec { parent_id: whole.id.clone(), ..spec };
        let tasks = std::iter::once(whole.clone()).chain(children.into_iter().map(child)).collect();
        run.entry(vec![Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks, ..Submit::default() })]);
    }
    told(run, "submit", GRAPHS * nodes);
    let assign = |n: u64| {
        let item = Assignment {
            task_id: id(n).to_vec(),
            epoch: 0,
            agent_id: agent_id.into(),
            agent_epoch,
            terms: vec![1; 6],
            ..Assignment::default()
        };
        Body::Assign(Assign { items: vec![item], ..Assign::default() })
    };
    let complete = |n: u64| {
        let (task_id, agent_id) = (id(n).to_vec(), agent_id.to_owned());
        Body::Complete(Complete { task_id, epoch: 1, agent_id, result: vec![b'y'; 100], ..Complete::default() })
    };
    for n in parent(0) + 1..=parent(0) + nodes {
        run.entry(vec![assign(n), complete(n)]);
    }
    told(run, "work", nodes);
    let (expanding, mut expanded) = (parent(GRAPHS), Duration::ZERO);
    for at in 0..GRAPHS {
        let (n, tasks) = (expanding + at * (nodes + 1), graph(expanding + at * (nodes + 1) + 1, nodes));
        run.entry(vec![submit(n), assign(n)]);
        run.spent = expanded;
        let (task_id, agent_id) = (id(n).to_vec(), agent_id.to_owned());
        run.entry(vec![Body::Expand(Expand { task_id, epoch: 1, agent_id, tasks, ..Expand::default() })]);
        expanded = run.spent;
    }
    told(run, "expand", GRAPHS * nodes);
}

/// Prints what tasks cost that agents get without a decision.
fn direct(run: &mut Run, first: u64, tasks: u64, agents: &BTreeMap<String, u64>) {
    let named = agents.iter().map(|(agent_id, epoch)| DirectAgent { agent_id: agent_id.clone(), agent_epoch: *epoch });
    let direct = vec![DirectType { task_type: "summarize".into(), agents: named.collect(), ..DirectType::default() }];
    run.entry(vec![Body::Assign(Assign { direct, ..Assign::default() })]);
    let mut costs = [Cost::default(); 2];
    for first in (first..first + tasks).step_by(ROUND) {
        let round = first..first + ROUND as u64;
        costs[0].add(run.entries(round.clone().map(submit)));
        let holder = |n| run.machine.task(id(n)).and_then(|task| task.agent()).expect("it was handed over").to_string();
        let holders: Vec<String> = round.clone().map(holder).collect();
        costs[1].add(run.entries(round.zip(holders).map(|(n, agent_id)| complete(n, agent_id))));
    }
    costs[0].print("direct");
    costs[1].print("complete");
    // What is measured next assigns its tasks itself.
    let direct = vec![DirectType { task_type: "summarize".into(), ..DirectType::default() }];
    run.entry(vec![Body::Assign(Assign { direct, ..Assign::default() })]);
}

fn claiming(n: u64, reads: &[String], writes: &[String]) -> Body {
    let sharing = Sharing { reads: reads.to_vec(), writes: writes.to_vec(), ..Sharing::default() };
    let spec = TaskSpec { id: id(n).to_vec(), task_type: "edit".into(), sharing: Some(sharing.into()), ..TaskSpec::default() };
    Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks: vec![spec], ..Submit::default() })
}

/// Prints what a submit costs beside `live` tasks that write something, a tenth of them by a pattern, without claims of its own
/// and with each kind of them.
fn claims(run: &mut Run, first: u64, live: u64) {
    const PROBES: u64 = 5_000;
    let (mut next, every) = (first, 10);
    let mut submit_all = |run: &mut Run, count: u64, of: &dyn Fn(u64, u64) -> Body| {
        run.spent = Duration::ZERO;
        for at in (0..count).step_by(COMMANDS_AN_ENTRY) {
            let batch = at..count.min(at + COMMANDS_AN_ENTRY as u64);
            run.entry(batch.map(|k| of(next + k, k)).collect());
        }
        next += count;
        run.spent.as_secs_f64() * 1e6 / count as f64
    };
    submit_all(run, live, &|n, k| {
        let name = if k % every == 0 { format!("src/{}/*", k / every) } else { format!("doc/{k}") };
        claiming(n, &[], &[name])
    });
    println!("claims of {live} live tasks, {} of them patterns:", live / every);
    let plain = submit_all(run, PROBES, &|n, _| claiming(n, &[], &[]));
    println!("    none: {plain:>5.2} µs a submit");
    let mut told = |run: &mut Run, what: &str, of: &dyn Fn(u64) -> String| {
        let each = submit_all(run, PROBES, &|n, k| claiming(n, &[], &[of(k)]));
        println!("{what:>8}: {each:>5.2} µs a submit, {:.2} more than without", each - plain);
    };
    told(run, "free", &|k| format!("new/{k}"));
    told(run, "pattern", &|k| format!("more/{k}/*"));
    told(run, "waits", &|k| format!("src/{k}/main.rs"));
    told(run, "queued", &|_| "doc/1".into());
}

fn main() {
    let tasks: u64 = std::env::args().nth(1).and_then(|n| n.parse().ok()).unwrap_or(100_000);
    let member = BootstrapMember { node_id: "n1".into(), raft_id: 1, address: "localhost:1".into() };
    let mut rows = Rows::default();
    for change in Machine::bootstrap_rows(&Bootstrap { cluster_id: 1, members: vec![member], wall_us: 1, seed: None }) {
        rows.0.insert((change.cf, change.key), change.value.unwrap_or_default());
    }
    let machine = Machine::load(&rows).expect("bootstrap rows load");
    let mut run = Run { machine, rows, index: 0, sequence: 0, spent: Duration::ZERO, cost: Cost::default() };
    run.entry(vec![Body::OpenSession(OpenSession { node_id: "n1".into() })]);
    for agent in 0..AGENTS {
        let resources = vec![Amount { name: "slots".into(), amount: tasks / AGENTS + ROUND as u64 }];
        run.entry(vec![Body::RegisterAgent(RegisterAgent {
            agent_id: format!("agent-{agent}"),
            node_id: "n1".into(),
            resources,
            ..RegisterAgent::default()
        })]);
    }
    let agent = |n: u64| format!("agent-{}", n % AGENTS);
    let epochs: BTreeMap<String, u64> = run.machine.agents().map(|(id, a)| (id.to_string(), a.row().agent_epoch)).collect();
    println!("{tasks} tasks in rounds of {ROUND}, {AGENTS} agents, {COMMANDS_AN_ENTRY} commands an entry; each command:");
    let mut costs = [Cost::default(); 4];
    for first in (0..tasks).step_by(ROUND) {
        let round = first..tasks.min(first + ROUND as u64);
        costs[0].add(run.entries(round.clone().map(submit)));
        let assign = |n: u64| {
            let (task_id, agent_id, agent_epoch) = (id(n).to_vec(), agent(n), epochs[&agent(n)]);
            let item = Assignment { task_id, agent_id, agent_epoch, terms: vec![1; 6], ..Assignment::default() };
            Body::Assign(Assign { items: vec![item], ..Assign::default() })
        };
        costs[1].add(run.entries(round.clone().map(assign)));
        let start = |n: u64| Body::Start(Start { task_id: id(n).to_vec(), epoch: 1, agent_id: agent(n) });
        costs[2].add(run.entries(round.clone().map(start)));
        costs[3].add(run.entries(round.map(|n| complete(n, agent(n)))));
    }
    for (cost, stage) in costs.iter().zip(["submit", "assign", "start", "complete"]) {
        cost.print(stage);
    }
    println!("     all: {:>6} ns a task", costs.iter().map(|cost| cost.spent.as_nanos() as u64).sum::<u64>() / tasks);
    direct(&mut run, 1 << 32, tasks, &epochs);
    if std::env::args().nth(2).is_some_and(|only| only == "plain") {
        return;
    }
    graphs(&mut run, tasks, GRAPH_NODES, &agent(0), epochs[&agent(0)]);
    claims(&mut run, 1 << 40, tasks);
}
