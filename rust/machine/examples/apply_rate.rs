//! Measures the cost of applying commands on one thread, with rows held in memory and commands batched as a leader batches them.
//!
//! The benchmark first runs a steady stream of trivial tasks with retention (see `tests/workload`), at the current and the previous
//! machine version. It then measures steps, tasks that are assigned directly at submission, and the cost per task of submitting, expanding
//! and running graphs. Finally, it measures the check for conflicts between a new task's reads and writes and those of other tasks.
//!
//! Run it with `cargo run --release -p machine --example apply_rate [TASKS [plain]]`. `plain` runs only the stream at the current
//! version, in large entries. `TASKS` must be a multiple of 500.
//!
//! Times are thread CPU time, but still vary with other load on the machine. Allocations, bytes and instruction counts do not. To
//! count instructions, run `valgrind --tool=callgrind --collect-atstart=no --toggle-collect='*measured*' .../apply_rate 2000 plain`.

#[path = "../tests/workload/mod.rs"]
mod workload;

use std::collections::BTreeMap;

use codec::TaskId;
use codec::command::*;
use machine::{GROUPS_VERSION, MACHINE_VERSION};
use workload::{Cost, Run};

const COMMANDS_AN_ENTRY: usize = 64;
const AGENTS: u64 = 100;
/// Number of directly assigned tasks that are in progress at the same time.
const ROUND: usize = 128;
const GRAPH_NODES: u64 = 5_000;

/// Prints the average cost of `tasks` tasks.
fn print(what: &str, cost: Cost, tasks: u64) {
    let each = |sum: u64| sum as f64 / tasks as f64;
    let (us, allocations) = (each(cost.spent.as_nanos() as u64) / 1e3, each(cost.allocations));
    println!(
        "{what:>10}: {us:>5.2} µs, {allocations:>5.1} allocations, {:>5.2} rows of {:>4.0} bytes",
        each(cost.rows),
        each(cost.bytes)
    );
}

/// Applies the commands in entries of `COMMANDS_AN_ENTRY` commands each, and returns their cost.
fn entries(run: &mut Run, bodies: impl Iterator<Item = Body>) -> Cost {
    let (mut bodies, mut cost) = (bodies.peekable(), Cost::default());
    while bodies.peek().is_some() {
        cost += run.entry(bodies.by_ref().take(COMMANDS_AN_ENTRY).collect());
    }
    cost
}

fn stream(machine_version: u32, tasks: u64, per_entry: u64) {
    println!("machine version {machine_version}, {per_entry} tasks in each entry; for each task:");
    let costs = workload::stream(machine_version, tasks, per_entry);
    print("submit", costs.submit, tasks);
    print("assign", costs.assign, tasks);
    print("complete", costs.complete, tasks);
    print("all three", costs.work(), tasks);
    print("select", costs.select, tasks);
    print("delete", costs.delete, tasks);
    print("retention", costs.retention(), tasks);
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

/// Returns the tasks of a graph in which all but the first few tasks depend on two earlier ones.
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

/// Prints the cost per task of submitting, running and expanding graphs with `nodes` tasks.
fn graphs(run: &mut Run, first: u64, nodes: u64, agent_id: &str, agent_epoch: u64) {
    const GRAPHS: u64 = 8;
    println!("{GRAPHS} graphs of {nodes} tasks with 2 dependencies each; for each task:");
    let [mut submitted, mut worked, mut expanded] = [Cost::default(); 3];
    let parent = |at: u64| first + at * (nodes + 1);
    for at in 0..GRAPHS {
        let whole =
            TaskSpec { join: Some(Join::default()), id: id(parent(at)).to_vec(), task_type: "dag".into(), ..TaskSpec::default() };
        let children = graph(parent(at) + 1, nodes);
        let child = |spec: TaskSpec| TaskSpec { parent_id: whole.id.clone(), ..spec };
        let tasks = std::iter::once(whole.clone()).chain(children.into_iter().map(child)).collect();
        submitted += run.entry(vec![Body::Submit(Submit {
            tenant: "default".into(),
            body_hash: vec![1; 16],
            tasks,
            ..Submit::default()
        })]);
    }
    print("submit", submitted, GRAPHS * nodes);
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
    for n in parent(0) + 1..=parent(0) + nodes {
        worked += run.entry(vec![assign(n), complete(n, agent_id.into())]);
    }
    print("work", worked, nodes);
    let expanding = parent(GRAPHS);
    for at in 0..GRAPHS {
        let (n, tasks) = (expanding + at * (nodes + 1), graph(expanding + at * (nodes + 1) + 1, nodes));
        run.entry(vec![submit(n), assign(n)]);
        let (task_id, agent_id) = (id(n).to_vec(), agent_id.to_owned());
        expanded += run.entry(vec![Body::Expand(Expand { task_id, epoch: 1, agent_id, tasks, ..Expand::default() })]);
    }
    print("expand", expanded, GRAPHS * nodes);
}

/// Prints the cost of tasks that are assigned directly at submission, without the scheduler.
fn direct(run: &mut Run, first: u64, tasks: u64, agents: &BTreeMap<String, u64>) {
    let named = agents.iter().map(|(agent_id, epoch)| DirectAgent {
        agent_id: agent_id.clone(),
        agent_epoch: *epoch,
        ..DirectAgent::default()
    });
    let direct = vec![DirectType { task_type: "summarize".into(), agents: named.collect(), ..DirectType::default() }];
    run.entry(vec![Body::Assign(Assign { direct, ..Assign::default() })]);
    let mut costs = [Cost::default(); 2];
    for first in (first..first + tasks).step_by(ROUND) {
        let round = first..first + ROUND as u64;
        costs[0] += entries(run, round.clone().map(submit));
        let holder =
            |n| run.machine.task(id(n)).and_then(|task| task.agent()).expect("the task was assigned directly").to_string();
        let holders: Vec<String> = round.clone().map(holder).collect();
        costs[1] += entries(run, round.zip(holders).map(|(n, agent_id)| complete(n, agent_id)));
    }
    println!("direct assignment to {AGENTS} agents; for each task:");
    print("submit", costs[0], tasks.next_multiple_of(ROUND as u64));
    print("complete", costs[1], tasks.next_multiple_of(ROUND as u64));
    // Turn direct assignment off, because the following measurements assign their tasks explicitly.
    let direct = vec![DirectType { task_type: "summarize".into(), ..DirectType::default() }];
    run.entry(vec![Body::Assign(Assign { direct, ..Assign::default() })]);
}

/// Prints the cost per step, first with one step in each command and then with ten. The difference shows the fixed cost of
/// handling a command and writing the task's row.
fn steps(tasks: u64) {
    println!("{ROUND} running tasks; for each step:");
    for per_command in [1, 10] {
        let mut run = Run::new(MACHINE_VERSION);
        let labels =
            [codec::row::JOURNAL_LABEL, codec::row::STEPS_LABEL].map(|key| Label { key: key.into(), value: "true".into() });
        let resources = vec![Amount { name: "slots".into(), amount: ROUND as u64 }];
        let agent =
            RegisterAgent { agent_id: "a".into(), node_id: "n1".into(), resources, labels: labels.into(), ..Default::default() };
        run.entry(vec![Body::RegisterAgent(agent)]);
        let agent_epoch = run.machine.agent("a").expect("the agent is registered").row().agent_epoch;
        for n in 1..=ROUND as u64 {
            let item = Assignment { task_id: id(n).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
            run.entry(vec![submit(n), Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
        }
        let record = |n: u64| StepRecord {
            id: Some(StepId { name: "add".into(), key: String::new(), n: n as u32 }),
            entry: Some(Entry { kind: StepKind::Step.into(), notes: vec![b'n'; 180], ..Entry::default() }),
            ..StepRecord::default()
        };
        let command = |at: u64| {
            let (task_id, steps) =
                (id(1 + at % ROUND as u64).to_vec(), (at * per_command..).take(per_command as usize).map(record));
            let steps = steps.collect();
            Body::RecordSteps(RecordSteps {
                task_id,
                epoch: 1,
                agent_id: "a".into(),
                steps,
                sequence: at + 1,
                ..Default::default()
            })
        };
        print(&format!("{per_command} at once"), entries(&mut run, (0..tasks / per_command).map(command)), tasks);
    }
}

fn claiming(n: u64, reads: &[String], writes: &[String]) -> Body {
    let sharing = Sharing { reads: reads.to_vec(), writes: writes.to_vec(), ..Sharing::default() };
    let spec = TaskSpec { id: id(n).to_vec(), task_type: "edit".into(), sharing: Some(sharing.into()), ..TaskSpec::default() };
    Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks: vec![spec], ..Submit::default() })
}

/// Prints the cost of a submit without claims and with each kind of claim. The cluster holds `live` unfinished tasks with write
/// claims, a tenth of which are patterns.
fn claims(run: &mut Run, first: u64, live: u64) {
    const PROBES: u64 = 5_000;
    let (mut next, every) = (first, 10);
    let mut submit_all = |run: &mut Run, count: u64, of: &dyn Fn(u64, u64) -> Body| {
        let cost = entries(run, (0..count).map(|k| of(next + k, k)));
        next += count;
        cost.spent.as_secs_f64() * 1e6 / count as f64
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
    stream(MACHINE_VERSION, tasks, 100);
    if std::env::args().nth(2).is_some_and(|only| only == "plain") {
        return;
    }
    steps(tasks);
    stream(MACHINE_VERSION, tasks, 5);
    stream(GROUPS_VERSION - 1, tasks, 100);
    stream(GROUPS_VERSION - 1, tasks, 5);
    let mut run = Run::new(MACHINE_VERSION);
    let agents = (0..AGENTS).map(|n| format!("agent-{n}"));
    let epochs: BTreeMap<String, u64> = agents.map(|agent| (agent.clone(), run.register(&agent, ROUND as u64))).collect();
    direct(&mut run, 1 << 32, tasks, &epochs);
    graphs(&mut run, tasks, GRAPH_NODES, "agent-0", epochs["agent-0"]);
    claims(&mut run, 1 << 40, tasks);
}
