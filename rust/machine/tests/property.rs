//! Random histories. After each: the state hash, the counts, the index rows and each agent's use
//! are what a full scan of the rows says; a machine loaded from the rows equals the live one; a
//! replay of the log gives the same bytes; and what is refused has changed nothing.

mod common;
mod history;
mod operations;

use codec::Refusal;
use codec::command::*;
use codec::row::{Cf, Status};
use common::{Cluster, id, spec, submit};
use history::History;
use operations::{Op, durable_op, op};
use proptest::prelude::*;

/// Applies operations as one entry, and checks what holds after each.
fn step(history: &mut History, ops: &[Op]) -> machine::Applied {
    let mut commands = Vec::new();
    for op in ops {
        match op {
            Op::Again => {
                let last = history.cluster.log.iter().rev().flat_map(|p| p.commands.iter().rev()).find(|c| c.sequence > 0);
                commands.extend(last.cloned());
            }
            Op::NewSession => commands.push(codec::Command {
                session: common::SESSION,
                body: Some(Body::OpenSession(OpenSession { node_id: "tester".into() })),
                ..Default::default()
            }),
            op => {
                let bodies = history.bodies(op);
                commands.extend(bodies.into_iter().map(|body| history.cluster.command(body)));
            }
        }
    }
    let before = (commands.len() == 1).then(|| history.cluster.rows.clone());
    let single = commands.len() == 1;
    let applied = history.cluster.apply(commands);
    for outcome in &applied.outcomes {
        assert_ne!(outcome.refusal, Refusal::InternalInvariant as i32, "{}", outcome.detail);
    }
    // A deadlock leaves a record.
    let refused = single && !applied.outcomes[0].is_accepted() && applied.outcomes[0].refusal != Refusal::Deadlock as i32;
    if let Some(before) = before.filter(|_| refused) {
        let touched = |rows: &common::Rows| {
            let mut rows = rows.clone();
            rows.0.retain(|(cf, _), _| !matches!(cf, Cf::Meta | Cf::Session));
            rows
        };
        assert!(touched(&before) == touched(&history.cluster.rows), "a refused command changed rows");
    }
    for (task, row) in history.cluster.rows.tasks() {
        let status = Status::try_from(row.status).expect("a status");
        assert!(row.timeline.len() <= machine::limits::TIMELINE_MAX);
        assert!(status != Status::Parked || row.losses > 0, "{task}");
        assert!(row.losses <= machine::limits::LOSSES_TOGETHER_MAX, "{task}");
    }
    applied
}

fn check_history(mut history: History, ops: &[Vec<Op>]) {
    for (at, entry) in ops.iter().enumerate() {
        step(&mut history, entry);
        if at % 8 == 0 {
            history.cluster.check();
        }
    }
    history.cluster.check();
    history.cluster.check_replay();
    common::seeded(&history.cluster).check();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn every_history_keeps_the_invariants(ops in proptest::collection::vec(proptest::collection::vec(op(), 1..4), 1..80)) {
        check_history(History::new(), &ops);
    }

    #[test]
    fn steps_and_retries_keep_the_invariants(ops in proptest::collection::vec(proptest::collection::vec(durable_op(), 1..3), 1..100)) {
        check_history(History::new(), &ops);
    }

    #[test]
    fn every_command_keeps_the_counts_of_blobs(ops in proptest::collection::vec(proptest::collection::vec(prop_oneof![op(), durable_op()], 1..4), 1..80)) {
        check_history(History::with_blobs(), &ops);
    }
}

#[test]
fn submits_of_one_entry_see_each_other() {
    let mut cluster = Cluster::new();
    let again = submit(spec(id(1)));
    let dependent = TaskSpec { dependencies: vec![id(1).to_vec()], ..spec(id(2)) };
    let applied = cluster.run(vec![submit(spec(id(1))), again, submit(dependent)]);
    assert!(applied.outcomes.iter().all(codec::Outcome::is_accepted));
    assert!(applied.outcomes[1].replayed);
    assert_eq!(applied.outcomes[2].status, Status::Blocked as i32);
    cluster.check();
}

/// The generator is worth its time only if it gets everywhere.
#[test]
fn random_histories_reach_every_event() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let all = || (0..119).filter_map(|n| codec::row::EventKind::try_from(n).ok());
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..1_000 {
        if all().all(|kind| seen.contains(&kind)) {
            return;
        }
        let tree = proptest::collection::vec(proptest::collection::vec(op(), 1..4), 80).new_tree(&mut runner).expect("a history");
        let mut history = History::new();
        for entry in tree.current() {
            let changes = step(&mut history, &entry).changes;
            for value in changes.iter().filter(|change| change.cf == Cf::Event).flat_map(|change| &change.value) {
                let row: codec::row::EventRow = codec::row::decode(value).expect("an event row");
                seen.extend(row.events.iter().filter_map(|e| codec::row::EventKind::try_from(e.kind).ok()));
            }
        }
    }
    panic!("never happened: {:?}", all().filter(|kind| !seen.contains(kind)).collect::<Vec<_>>());
}
