//! When many tasks wait for the same event, they are released in batches over several commands, so that no command takes long.

use codec::TaskId;
use codec::command::*;
use codec::row::{HeldBack, Status};
use machine::limits::{ADMITTED_MAX, ANSWERED_BYTES_MAX, DEPENDENTS_TOLD_MAX};

use crate::common::{Cluster, id, register, spec, submit};

/// 2,500 readers wait for one writer. The writer's completion admits the first 1,000, and the next two commands admit the rest.
#[test]
fn readers_are_admitted_in_batches_after_their_writer() {
    const READERS: u64 = 2_500;
    let mut cluster = Cluster::new();
    let shares = |task: u64, reads: bool| {
        let names = vec!["doc".to_owned()];
        let (reads, writes) = if reads { (names, vec![]) } else { (vec![], names) };
        submit(TaskSpec { sharing: Some(Sharing { reads, writes, ..Sharing::default() }.into()), ..spec(id(task)) })
    };
    cluster.run(vec![register("a", "n1", 1), shares(1, false)]);
    cluster.run((2..2 + READERS).map(|task| shares(task, true)).collect());
    let agent_epoch = cluster.machine.agent("a").expect("registered").row().agent_epoch;
    let item = Assignment { task_id: id(1).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
    let waiting =
        |cluster: &Cluster| cluster.machine.tasks().filter(|(_, t)| t.row().held_back == HeldBack::Claim as i32).count();
    assert_eq!(waiting(&cluster), READERS as usize);
    cluster.run(vec![Body::Complete(Complete {
        task_id: id(1).to_vec(),
        epoch: 1,
        agent_id: "a".into(),
        ..Complete::default()
    })]);
    let mut left = vec![waiting(&cluster)];
    while let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100) {
        cluster.run(vec![Body::Expire(due)]);
        left.push(waiting(&cluster));
    }
    assert_eq!(left, [READERS as usize - ADMITTED_MAX, READERS as usize - 2 * ADMITTED_MAX, 0]);
    assert!(cluster.machine.tasks().all(|(_, task)| task.status() == Status::Ready));
    cluster.check();
}

/// A signal of 64 KiB reaches all 600 waiting tasks, and no command writes much more than `ANSWERED_BYTES_MAX`.
#[test]
fn a_large_signal_is_delivered_in_batches() {
    const TASKS: u64 = 600;
    let mut cluster = Cluster::new();
    cluster.run(vec![register("a", "n1", TASKS)]);
    cluster.run((1..=TASKS).map(|task| submit(spec(id(task)))).collect());
    let agent_epoch = cluster.machine.agent("a").expect("registered").row().agent_epoch;
    let item = |task| Assignment { task_id: id(task).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: (1..=TASKS).map(item).collect(), ..Assign::default() })]);
    let wait = |task| Suspend {
        task_id: id(task).to_vec(),
        epoch: 1,
        agent_id: "a".into(),
        signal: "go".into(),
        name: "go".into(),
        ..Suspend::default()
    };
    cluster.run((1..=TASKS).map(|task| Body::Suspend(wait(task))).collect());
    let waiting = |cluster: &Cluster| cluster.machine.tasks().filter(|(_, t)| t.status() == Status::InputRequired).count();
    assert_eq!(waiting(&cluster), TASKS as usize);
    let value = vec![b'1'; 64 << 10];
    cluster.run(vec![Body::SendSignal(SendSignal { tenant: "default".into(), name: "go".into(), value })]);
    let mut left = vec![waiting(&cluster)];
    while let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100) {
        cluster.run(vec![Body::Expire(due)]);
        left.push(waiting(&cluster));
    }
    let told = ANSWERED_BYTES_MAX.div_ceil(64 << 10);
    assert!(left[0].abs_diff(TASKS as usize - told) <= 1 && left.len() == 3 && left[2] == 0, "{left:?}");
    cluster.check();
}

const DEPENDENTS: u64 = 2_500;

/// Returns a cluster in which task 1 is assigned and many tasks depend on it. The last of them also depends on task 2.
fn first_of_many() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(vec![register("a", "n1", 2), submit(spec(id(1))), submit(spec(id(2)))]);
    let waits = |task: u64| {
        let both = if task == DEPENDENTS + 2 { vec![id(1).to_vec(), id(2).to_vec()] } else { vec![id(1).to_vec()] };
        submit(TaskSpec { dependencies: both, ..spec(id(task)) })
    };
    cluster.run((3..3 + DEPENDENTS).map(waits).collect());
    assign(&mut cluster, id(1));
    cluster
}

fn assign(cluster: &mut Cluster, task_id: TaskId) {
    let agent_epoch = cluster.machine.agent("a").expect("registered").row().agent_epoch;
    let item = Assignment {
        task_id: task_id.to_vec(),
        epoch: cluster.row(task_id).expect("submitted").epoch,
        agent_id: "a".into(),
        agent_epoch,
        ..Assignment::default()
    };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
}

fn completed(cluster: &Cluster, task_id: TaskId) -> Complete {
    let epoch = cluster.row(task_id).expect("assigned").epoch;
    Complete { task_id: task_id.to_vec(), epoch, agent_id: "a".into(), ..Complete::default() }
}

fn run(cluster: &mut Cluster, body: Body) {
    let applied = cluster.run(vec![body]);
    assert!(applied.outcomes[0].is_accepted(), "{:?}", applied.outcomes);
}

fn count(cluster: &Cluster, status: Status) -> usize {
    cluster.rows.tasks().filter(|(_, row)| row.status() == status).count()
}

/// Applies due work, as the leader would, until none is left. Returns the number of blocked tasks after each command.
fn go_on(cluster: &mut Cluster) -> Vec<usize> {
    let mut blocked = Vec::new();
    while let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100) {
        assert!(blocked.len() < 10, "there is still due work after 10 commands: {blocked:?}");
        cluster.run(vec![Body::Expire(due)]);
        cluster.check();
        blocked.push(count(cluster, Status::Blocked));
    }
    blocked
}

/// A task's completion unblocks 1,000 dependents, and the next two commands unblock the rest. A task that is submitted meanwhile
/// and depends on tasks 1 and 2 must only wait for task 2.
#[test]
fn dependents_are_unblocked_in_batches() {
    let mut cluster = first_of_many();
    let late = |task: u64| {
        let dependencies = vec![id(1).to_vec(), id(2).to_vec()];
        Submit { tenant: "default".into(), tasks: vec![TaskSpec { dependencies, ..spec(id(task)) }], ..Submit::default() }
    };
    let steps = [TxnStep::Complete(completed(&cluster, id(1))), TxnStep::Submit(late(DEPENDENTS + 3))];
    let then = steps.into_iter().map(|step| TxnOperation { step: Some(step) }).collect();
    run(&mut cluster, Body::Txn(Txn { tenant: "default".into(), then, ..Txn::default() }));
    assert_eq!(count(&cluster, Status::Blocked), DEPENDENTS as usize - DEPENDENTS_TOLD_MAX + 1);
    run(&mut cluster, Body::Submit(late(DEPENDENTS + 4)));
    assert_eq!(go_on(&mut cluster), [DEPENDENTS as usize - 2 * DEPENDENTS_TOLD_MAX + 2, 3]);
    assign(&mut cluster, id(2));
    let last = completed(&cluster, id(2));
    run(&mut cluster, Body::Complete(last));
    assert_eq!((count(&cluster, Status::Blocked), go_on(&mut cluster)), (0, vec![]));
}

/// A task fails and is retried before the failure has reached all of its dependents. The remaining dependents keep waiting, and
/// are unblocked when the retry completes.
#[test]
fn dependents_that_a_failure_has_not_reached_wait_for_the_retry() {
    let mut cluster = first_of_many();
    let failed = Fail { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), code: "broken".into(), ..Fail::default() };
    run(&mut cluster, Body::Fail(failed));
    assert_eq!(count(&cluster, Status::Failed), DEPENDENTS_TOLD_MAX + 1);
    run(&mut cluster, Body::Retry(Retry { task_id: id(1).to_vec(), ..Retry::default() }));
    assert_eq!(go_on(&mut cluster).last(), Some(&(DEPENDENTS as usize - DEPENDENTS_TOLD_MAX)));
    assign(&mut cluster, id(1));
    let again = completed(&cluster, id(1));
    run(&mut cluster, Body::Complete(again));
    assert_eq!(go_on(&mut cluster).last(), Some(&1), "one task still depends on task 2");
    assert_eq!(count(&cluster, Status::Failed), DEPENDENTS_TOLD_MAX);
}
