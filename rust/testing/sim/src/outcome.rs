//! Generates the things that an agent produces besides results: bids, questions and child tasks.

use codec::TaskId;
use codec::command::{Bid, Suspend, TaskSpec};
use codec::row::{Cf, StateRead, index};

use crate::client::{SIGNAL, spec, task_id};
use crate::clock::WALL_US;
use crate::queue::Time;
use crate::rng::Rng;

/// Returns an agent's bids for the tasks that it has been invited to bid on. At random, the agent skips some tasks, declines
/// others, and promises run times that it will not meet.
pub(crate) fn bids(rng: &mut Rng, agent_id: &str, state: &dyn StateRead) -> Vec<Bid> {
    let mut called = Vec::new();
    let prefix = index::by_call_prefix(agent_id);
    let scanned = state.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
        called.extend(index::plain_id_at_end(key));
        true
    });
    scanned.expect("the state should be usable");
    called.retain(|_| rng.chance(8_000));
    let bid = |id: &TaskId| Bid {
        cost_nanos: 0,
        task_id: id.to_vec(),
        round: 1,
        cost: rng.below(10),
        start_ms: 0,
        p90_ms: rng.range(1, 900),
        valid_ms: rng.range(1, 3_000),
        refusal: if rng.chance(2_000) { "busy".into() } else { String::new() },
    };
    called.iter().map(bid).collect()
}

/// Returns a command that suspends a task until a person answers or a signal arrives. Many have a deadline, and some have a
/// default answer.
pub(crate) fn question(rng: &mut Rng, now: Time, task: TaskId, epoch: u32, agent_id: String) -> Suspend {
    let signal = if rng.chance(3_000) { SIGNAL.to_owned() } else { String::new() };
    Suspend {
        task_id: task.to_vec(),
        epoch,
        agent_id,
        name: signal.clone(),
        prompt: "go on?".into(),
        signal,
        deadline_wall_us: if rng.chance(6_000) { WALL_US + now + rng.range(50_000, 3_000_000) } else { 0 },
        otherwise: rng.chance(5_000).then(|| b"false".to_vec()),
        ..Suspend::default()
    }
}

/// Returns one to three child tasks, some of which depend on the previous one.
pub(crate) fn children(rng: &mut Rng, now: Time, shares: bool) -> Vec<TaskSpec> {
    let mut tasks: Vec<TaskSpec> = Vec::new();
    for _ in 0..rng.range(1, 4) {
        let before = tasks.last().map(|task| task.id.clone()).filter(|_| rng.chance(5_000));
        let id = task_id(rng, now).to_vec();
        tasks.push(TaskSpec { id, dependencies: before.into_iter().collect(), ..spec(rng, shares) });
    }
    tasks
}
