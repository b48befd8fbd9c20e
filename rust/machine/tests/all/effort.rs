//! Tests small commands that touch many rows or large rows. Each must be rejected or carried out in batches.

use std::ops::Range;

use codec::Refusal;
use codec::command::*;
use codec::row::Status;
use machine::limits::{EFFORT_PORTION, FAMILY_LABEL_BYTES_MAX, INHERITED_LABEL_BYTES_MAX};
use machine::{Applied, Machine};

use crate::common::{Cluster, id, register, spec, submit};

/// Total size of the labels that [`labels`] returns.
const LABEL_BYTES: u64 = 32 << 10;
const CHILDREN_A_REQUEST: u64 = INHERITED_LABEL_BYTES_MAX / LABEL_BYTES;

fn labels() -> Vec<Label> {
    (0..64).map(|number| Label { key: format!("{number:0251}"), value: "v".repeat(255) }).collect()
}

/// Assigns task 1, which has the largest allowed labels, to agent `a` in epoch 1.
fn holding(mut cluster: Cluster) -> Cluster {
    let registered = cluster.run(vec![register("a", "n1", 1), submit(TaskSpec { labels: labels(), ..spec(id(1)) })]);
    let agent_epoch = registered.outcomes[0].agent_epoch;
    let item = Assignment { task_id: id(1).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
    cluster
}

fn expand(tasks: impl Iterator<Item = TaskSpec>) -> Body {
    Body::Expand(Expand { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), tasks: tasks.collect(), ..Expand::default() })
}

fn children(numbers: Range<u64>) -> impl Iterator<Item = TaskSpec> {
    numbers.map(|number| spec(id(number)))
}

fn call(numbers: Range<u64>) -> Body {
    let steps = numbers.clone().map(|n| StepId { name: "s".into(), key: String::new(), n: n as u32 }).collect();
    let (task_id, agent_id, tasks) = (id(1).to_vec(), "a".into(), children(numbers).collect());
    Body::CallTasks(CallTasks { task_id, epoch: 1, agent_id, steps, tasks, ..CallTasks::default() })
}

/// Returns the task numbers of the children in the request with the given number.
fn batch(number: u64) -> Range<u64> {
    2 + number * CHILDREN_A_REQUEST..2 + (number + 1) * CHILDREN_A_REQUEST
}

fn refusal(cluster: &mut Cluster, body: Body) -> Refusal {
    cluster.run(vec![body]).outcomes[0].refusal()
}

fn written_bytes(applied: &Applied) -> usize {
    applied.changes.iter().map(|change| change.value.as_ref().map_or(0, Vec::len)).sum()
}

/// Applies due work until none is left, as the leader does, and returns the number of commands that it took.
fn settle(cluster: &mut Cluster) -> usize {
    for commands in 0..100 {
        let Some(due) = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 2_000) else { return commands };
        assert!(written_bytes(&cluster.run(vec![Body::Expire(due)])) < EFFORT_PORTION);
    }
    panic!("there is still due work after 100 commands");
}

fn count(cluster: &Cluster, status: Status) -> u64 {
    cluster.machine.meta().tasks_by_status[status as usize]
}

#[test]
fn the_total_size_of_inherited_labels_is_limited() {
    let requests: [fn(Range<u64>) -> Body; 2] = [|numbers| expand(children(numbers)), call];
    for request in requests {
        let mut cluster = holding(Cluster::new());
        assert_eq!(refusal(&mut cluster, request(2..3 + CHILDREN_A_REQUEST)), Refusal::TooLarge);
        let fitting = FAMILY_LABEL_BYTES_MAX / INHERITED_LABEL_BYTES_MAX;
        (0..fitting).for_each(|number| assert_eq!(refusal(&mut cluster, request(batch(number))), Refusal::None));
        assert_eq!(cluster.row(id(2)).expect("a child").labels, labels());
        assert_eq!(refusal(&mut cluster, request(batch(fitting))), Refusal::TooLarge);
        let own = vec![Label { key: "own".into(), value: String::new() }];
        let labelled = children(5_000..6_000).map(|child| TaskSpec { labels: own.clone(), ..child });
        assert_eq!(refusal(&mut cluster, expand(labelled)), Refusal::None, "children with labels of their own inherit none");
    }
}

#[test]
fn an_old_log_with_too_many_inherited_labels_creates_children_without_labels() {
    let mut cluster = holding(Cluster::of_version(6));
    assert_eq!(refusal(&mut cluster, expand(children(2..302))), Refusal::None);
    assert_eq!(
        cluster.row(id(2)).expect("a child").labels,
        labels(),
        "a request that version 6 could apply must keep its effect"
    );
    let applied = cluster.run(vec![expand(children(302..10_002))]);
    assert!(applied.outcomes[0].is_accepted() && written_bytes(&applied) < 8 << 20);
    assert_eq!((count(&cluster, Status::Ready), cluster.row(id(302)).expect("a child").labels), (10_000, Vec::new()));
    let parent = cluster.row(id(1)).expect("the parent");
    assert_eq!(parent.timeline.last().expect("an event").reason, "labels_not_inherited");
}

#[test]
fn a_large_tree_is_cancelled_in_portions_that_survive_a_restart() {
    let cancel = |kill| Body::Cancel(Cancel { task_id: id(1).to_vec(), kill, grace_ms: 60_000 });
    let fail = Fail { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), code: "broken".into(), ..Fail::default() };
    for (ending, own_end) in [(cancel(true), 1), (cancel(false), 0), (Body::Fail(fail), 0)] {
        let mut cluster = holding(Cluster::new());
        cluster.run(vec![call(batch(0))]);
        cluster.run(vec![expand(children(batch(1)))]);
        // These children have the policy `Run`, so they would start if only their dependency were cancelled.
        let (dependencies, on_dependency_failure) = (vec![id(batch(1).start).to_vec()], DependencyFailure::Run as i32);
        let waiting = |child| TaskSpec { dependencies: dependencies.clone(), on_dependency_failure, ..child };
        cluster.run(vec![expand(children(batch(2)).map(waiting))]);
        assert!(written_bytes(&cluster.run(vec![ending])) < EFFORT_PORTION);
        assert!(batch(2).all(|number| cluster.row(id(number)).expect("a child").status() != Status::Ready));
        cluster.machine = Machine::load(&cluster.rows).expect("the rows load");
        assert!(settle(&mut cluster) >= 1);
        assert_eq!(count(&cluster, Status::Cancelled), 3 * CHILDREN_A_REQUEST + own_end);
        assert_eq!(cluster.machine.difference(&Machine::load(&cluster.rows).expect("the rows load")), None);
    }
}

#[test]
fn an_ordinary_graph_of_the_largest_size_is_cancelled_and_retried_by_one_command_each() {
    let mut cluster = Cluster::new();
    let parent = TaskSpec { join: Some(Join::default()), ..spec(id(1)) };
    let tasks = [parent].into_iter().chain(children(2..10_002).map(|child| TaskSpec { parent_id: id(1).to_vec(), ..child }));
    cluster.run(vec![Body::Submit(Submit { tenant: "default".into(), tasks: tasks.collect(), ..Submit::default() })]);
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() })]);
    assert_eq!(count(&cluster, Status::Cancelled), 10_001);
    cluster.run(vec![Body::Retry(Retry { task_id: id(1).to_vec(), ..Retry::default() })]);
    assert_eq!(count(&cluster, Status::Ready), 10_000);
}

#[test]
fn large_tasks_are_notified_and_expired_in_batches() {
    let mut cluster = Cluster::new();
    cluster.run(vec![submit(spec(id(1)))]);
    for number in 0..600 {
        cluster.run(vec![
            submit(TaskSpec { labels: labels(), dependencies: vec![id(1).to_vec()], ..spec(id(1_000 + number)) }),
            submit(TaskSpec { labels: labels(), total_ms: 10, ..spec(id(2_000 + number)) }),
        ]);
    }
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), ..Cancel::default() })]);
    assert!(count(&cluster, Status::Blocked) > 0);
    settle(&mut cluster);
    assert_eq!(count(&cluster, Status::Failed), 600);
    cluster.advance_ms(10);
    assert!(settle(&mut cluster) > 1);
    assert_eq!(count(&cluster, Status::Failed), 1_200);
}

#[test]
fn a_request_that_reads_too_much_is_refused() {
    let mut cluster = Cluster::new();
    (1..=4_200).for_each(|number| drop(cluster.run(vec![submit(TaskSpec { labels: labels(), ..spec(id(number)) })])));
    let after = |last: u64| {
        submit(TaskSpec { dependencies: (1..=last).map(|number| id(number).to_vec()).collect(), ..spec(id(10_000 + last)) })
    };
    assert_eq!(refusal(&mut cluster, after(4_200)), Refusal::TooLarge);
    let together = cluster.run(vec![after(2_000), after(1_000), after(2)]).outcomes;
    let refusals: Vec<_> = together.iter().map(|outcome| outcome.refusal()).collect();
    assert_eq!(
        refusals,
        [Refusal::None, Refusal::TooMany, Refusal::None],
        "an entry accepts one expensive request and any number of cheap ones"
    );
    assert_eq!(refusal(&mut cluster, after(1_000)), Refusal::None);
}

/// Each pattern must be compared with all the others, because they only differ after the wildcard.
#[test]
fn expensive_pattern_comparisons_are_rejected_or_done_in_batches() {
    let graph = |dependencies: Vec<Vec<u8>>, tasks: u64| {
        let child = |number: u64| {
            let writes = (0..64).map(|own| format!("doc*{}*{number:04}{own:02}", "x".repeat(900))).collect();
            let sharing = Some(Box::new(Sharing { writes, ..Sharing::default() }));
            TaskSpec { parent_id: id(2).to_vec(), dependencies: dependencies.clone(), sharing, ..spec(id(number)) }
        };
        let tasks = [TaskSpec { join: Some(Join::default()), ..spec(id(2)) }].into_iter().chain((10..10 + tasks).map(child));
        Body::Submit(Submit { tenant: "default".into(), tasks: tasks.collect(), ..Submit::default() })
    };
    let mut cluster = holding(Cluster::new());
    assert_eq!(refusal(&mut cluster, graph(Vec::new(), 100)), Refusal::TooLarge);
    assert_eq!(refusal(&mut cluster, graph(vec![id(1).to_vec()], 14)), Refusal::None);
    let done = Complete { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), result: b"1".to_vec(), ..Complete::default() };
    assert_eq!(refusal(&mut cluster, Body::Complete(done)), Refusal::None);
    assert!(count(&cluster, Status::Blocked) > 0);
    settle(&mut cluster);
    assert_eq!(count(&cluster, Status::Ready), 14);
}

#[test]
fn an_empty_list_of_children_completes_immediately() {
    let empty = || submit(TaskSpec { join: Some(Join::default()), ..spec(id(2)) });
    let mut cluster = holding(Cluster::of_version(7));
    assert_eq!([empty(), expand(children(0..0))].map(|body| refusal(&mut cluster, body)), [Refusal::Invalid; 2]);
    cluster.run(vec![Body::RaiseVersion(RaiseVersion { machine_version: 8 })]);
    assert_eq!([empty(), expand(children(0..0))].map(|body| refusal(&mut cluster, body)), [Refusal::None; 2]);
    assert_eq!(cluster.row(id(2)).expect("the graph").status(), Status::Completed);
    assert_eq!(cluster.row(id(1)).expect("the task").join, None);
    cluster.check();
}
