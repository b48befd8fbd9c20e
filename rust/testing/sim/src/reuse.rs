//! The workload of the `Reuse` profile, in which many tasks are equal.

use codec::TaskId;
use codec::command::{Body, DeleteTask, Fork, Retry, TaskSpec};

use crate::client::{Operation, task_id};
use crate::queue::Time;
use crate::rng::Rng;

/// Number of values that the data of ordinary tasks can have. It is small, so that descendants often equal their ancestors.
const VALUES: usize = 4;
/// The tasks that are submitted during this many operations are equal.
const OPERATIONS_PER_VALUE: u64 = 25;

/// Gives most of the tasks that may have it `reuse`.
pub(crate) fn allow(tasks: &mut [TaskSpec]) {
    for task in tasks {
        let is_one_function = task.join.is_none() && !task.plans && task.start.as_ref().is_none_or(|rules| rules.gang.is_none());
        if is_one_function && task.payload.len() % 5 > 0 {
            task.reuse = "v1".into();
            task.payload.truncate(1 + task.payload.len() % VALUES);
        }
    }
}

pub(crate) fn allow_in_children(body: &mut Body) {
    match body {
        Body::CallTasks(call) => allow(&mut call.tasks),
        Body::Expand(expand) => allow(&mut expand.tasks),
        Body::Plan(plan) => allow(&mut plan.tasks),
        _ => {}
    }
}

/// Submits a task that equals those of the same period, or sometimes evicts a result. `operations` is the number so far.
pub(crate) fn operation(rng: &mut Rng, known: &[TaskId], operations: u64, now: Time) -> Operation {
    let task_id_of = |rng: &mut Rng| rng.pick(known).copied().unwrap_or_default().to_vec();
    let body = match rng.below(20) {
        0 => Body::DeleteTask(DeleteTask { task_id: task_id_of(rng) }),
        1 => Body::Retry(Retry { task_id: task_id_of(rng), ..Retry::default() }),
        2 => Body::Fork(Fork { task_id: task_id_of(rng), fork_id: task_id(rng, now).to_vec(), ..Fork::default() }),
        _ => {
            let payload = (operations / OPERATIONS_PER_VALUE).to_string().into_bytes();
            let priority = rng.below(3) as i32;
            let task = TaskSpec { task_type: "work".into(), payload, priority, reuse: "equal".into(), ..TaskSpec::default() };
            let key = rng.number().to_string();
            return Operation::Submit { key, body_hash: vec![1; 16], tasks: vec![task], ids: Vec::new(), turn: None };
        }
    };
    Operation::Write { body }
}
