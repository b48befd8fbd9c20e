//! Property tests on random histories of commands.
//!
//! After each history, the state hash, the counters, the indexes and each agent's resource usage must match a full scan of the
//! rows. A state machine loaded from the rows must equal the running one, and replaying the log must produce the same bytes. A
//! rejected command must not change anything.

use codec::Refusal;
use codec::command::*;
use codec::row::{Cf, Status};
use proptest::prelude::*;

use crate::common;
use crate::common::{Cluster, id, spec, submit};
use crate::history::History;
use crate::operations::{Op, durable_op, journal_op, op};
use crate::promises::{Promise, Run};

/// Applies the operations as one log entry, and checks the invariants that must hold after every entry.
fn step(history: &mut History, ops: &[Op]) -> machine::Applied {
    let mut commands = Vec::new();
    for op in ops {
        match op {
            Op::Again => {
                let last = history.cluster.log.iter().rev().flat_map(|p| p.commands.iter().rev()).find(|c| c.sequence > 0);
                commands.extend(last.cloned());
            }
            Op::NewSession => commands.push(codec::Command {
                proposer: common::PROPOSER,
                body: Some(Body::OpenProposer(OpenProposer { node_id: "tester".into() })),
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
    // A command that is rejected as a deadlock still writes a conflict record.
    let refused = single && !applied.outcomes[0].is_accepted() && applied.outcomes[0].refusal != Refusal::Deadlock as i32;
    if let Some(before) = before.filter(|_| refused) {
        let touched = |rows: &common::Rows| {
            let mut rows = rows.clone();
            rows.0.retain(|(cf, _), _| !matches!(cf, Cf::Meta | Cf::Proposer));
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
    fn raising_the_version_keeps_the_invariants(ops in proptest::collection::vec(proptest::collection::vec(prop_oneof![op(), durable_op()], 1..4), 2..80)) {
        let mut history = History::new();
        history.cluster = history.cluster.lowered_to(machine::GROUPS_VERSION - 1);
        let (earlier, later) = ops.split_at(ops.len() / 2);
        earlier.iter().for_each(|entry| drop(step(&mut history, entry)));
        history.cluster.run(vec![Body::RaiseVersion(codec::command::RaiseVersion { machine_version: machine::MACHINE_VERSION })]);
        check_history(history, later);
    }

    #[test]
    fn steps_and_retries_keep_the_invariants(ops in proptest::collection::vec(proptest::collection::vec(durable_op(), 1..3), 1..100)) {
        check_history(History::new(), &ops);
    }

    #[test]
    fn journals_keep_the_invariants(ops in proptest::collection::vec(proptest::collection::vec(journal_op(), 1..3), 20..100), refers: bool) {
        check_history(if refers { History::with_blobs() } else { History::new() }, &ops);
    }

    #[test]
    fn every_command_keeps_blob_reference_counts_correct(ops in proptest::collection::vec(proptest::collection::vec(prop_oneof![op(), durable_op()], 1..4), 1..80)) {
        check_history(History::with_blobs(), &ops);
    }
}

/// Returns the seeds of the histories to run. The variable `HISTORIES=FIRST..END` selects others than the first `count`.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("HISTORIES") else { return 0..count };
    let (first, end) = text.split_once("..").expect("HISTORIES=FIRST..END");
    first.parse().expect("a number")..end.parse().expect("a number")
}

#[test]
fn combined_features_keep_their_promises() {
    for seed in seeds(100) {
        let run = Run::of(machine::MACHINE_VERSION, seed, false);
        assert!(run.observer.broken.is_empty(), "history {seed}: {}", run.shrink());
    }
}

#[test]
fn sessions_keep_their_promises() {
    for seed in seeds(60) {
        let run = Run::with_sessions(seed);
        assert!(run.observer.broken.is_empty(), "history {seed}: {}", run.shrink());
    }
}

#[test]
fn every_task_of_version_10_ends_after_an_upgrade() {
    for seed in seeds(20) {
        let broken = Run::of(10, seed, true).observer.broken;
        assert_eq!(
            [Promise::EveryTaskEnds, Promise::NoInternalError].map(|promise| broken.get(&promise)),
            [None; 2],
            "history {seed}"
        );
    }
}

/// Shows that the generator reaches the faults of version 10, and that the observer detects them.
#[test]
fn version_10_breaks_the_promises() {
    use Promise::*;
    let requeueing = [StartTimeIsKept, DependenciesEndFirst, RetryReopensDependents];
    let exclusion = [ClaimsExclude, ConcurrencyHolds, SlotsSuffice, NewestWins];
    let mut unbroken =
        [&requeueing[..], &[InputsAreCurrent, ReadsAreCurrent], &exclusion, &[RunsTakeTurns, RunsAreIndependent]].concat();
    for history in 0..200 {
        let run = Run::of(10, history, false);
        unbroken.retain(|promise| !run.observer.broken.contains_key(promise));
        if unbroken.is_empty() {
            return;
        }
    }
    panic!("no history broke {unbroken:?}");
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

/// Checks the coverage of the generator: random histories must produce every kind of event.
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
    panic!("these events never occurred: {:?}", all().filter(|kind| !seen.contains(kind)).collect::<Vec<_>>());
}
