//! Many tasks wait for one thing: they are let in by several commands, of which none takes long.

mod common;

use codec::TaskId;
use codec::command::*;
use codec::row::{HeldBack, Status};
use common::{Cluster, id, register, spec, submit};
use machine::limits::{ADMITTED_MAX, ANSWERED_BYTES_MAX, DEPENDENTS_TOLD_MAX};

/// One task writes what 2,500 read. It ends: a thousand are let in by its own end, the others by the next two commands.
#[test]
fn readers_follow_their_writer_in_portions() {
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

/// A signal of 64 KiB for 600 tasks: no command writes much more than its bound, and all get it.
#[test]
fn a_large_signal_is_told_in_portions() {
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

/// Task 1 runs on an agent, and many tasks wait for it; the last of them for task 2 as well.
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

/// What the leader finds due until there is nothing; the blocked tasks after each.
fn go_on(cluster: &mut Cluster) -> Vec<usize> {
    let mut blocked = Vec::new();
    while let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 100) {
        assert!(blocked.len() < 10, "it never ends: {blocked:?}");
        cluster.run(vec![Body::Expire(due)]);
        cluster.check();
        blocked.push(count(cluster, Status::Blocked));
    }
    blocked
}

/// A task ends: a thousand that wait for it are told by its own end, the others by the next two commands. Who comes with that end
/// or between the commands, and waits for task 2 too, has that one alone to wait for.
#[test]
fn dependents_follow_in_portions() {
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

/// A task fails, and is retried before all who wait for it were told: the others go on waiting, and follow its next end.
#[test]
fn who_was_not_told_of_a_failure_waits_for_the_retry() {
    let mut cluster = first_of_many();
    let failed = Fail { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), code: "broken".into(), ..Fail::default() };
    run(&mut cluster, Body::Fail(failed));
    assert_eq!(count(&cluster, Status::Failed), DEPENDENTS_TOLD_MAX + 1);
    run(&mut cluster, Body::Retry(Retry { task_id: id(1).to_vec(), ..Retry::default() }));
    assert_eq!(go_on(&mut cluster).last(), Some(&(DEPENDENTS as usize - DEPENDENTS_TOLD_MAX)));
    assign(&mut cluster, id(1));
    let again = completed(&cluster, id(1));
    run(&mut cluster, Body::Complete(again));
    assert_eq!(go_on(&mut cluster).last(), Some(&1), "one waits for task 2");
    assert_eq!(count(&cluster, Status::Failed), DEPENDENTS_TOLD_MAX);
}
