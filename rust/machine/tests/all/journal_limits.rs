//! Tests the limits on questions, queued signals and kept effects, and the cost of a command on a long journal.

use std::cell::Cell;

use codec::command::*;
use codec::row::{Cf, ReadError, StateRead, Status};
use codec::{EntryPayload, Outcome, Refusal};
use machine::limits::{KEPT_EFFECTS_LISTED_MAX, OPEN_QUESTIONS_MAX, QUEUED_SIGNALS_MAX, TOLD_MAX};

use crate::common::{Cluster, blobs, id, register, spec, steps, submit};

/// Returns a cluster in which agent `a` holds tasks 1 to `count` in epoch 1.
fn holding(count: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run([register("a", "n1", count)].into_iter().chain((1..=count).map(|n| submit(spec(id(n))))).collect());
    let agent_epoch = cluster.machine.agent("a").expect("an agent").row().agent_epoch;
    let item = |n| Assignment { task_id: id(n).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: (1..=count).map(item).collect(), ..Assign::default() })]);
    cluster
}

fn entry(n: u32, kind: StepKind) -> StepRecord {
    let entry = Some(Entry { kind: kind as i32, called_after: Some(n), ..Entry::default() });
    StepRecord { id: Some(StepId { name: "s".into(), key: String::new(), n }), entry, ..StepRecord::default() }
}

fn wait(n: u32) -> StepRecord {
    let question = Some(Ask { signal: "go".into(), ..Ask::default() });
    StepRecord { state: StepState::Asked as i32, question, ..entry(n, StepKind::Signal) }
}

fn record(task: u64, steps: impl IntoIterator<Item = StepRecord>) -> Body {
    let (task_id, steps) = (id(task).to_vec(), steps.into_iter().collect());
    Body::RecordSteps(RecordSteps { task_id, epoch: 1, agent_id: "a".into(), steps, ..RecordSteps::default() })
}

fn send(name: &str) -> Body {
    Body::SignalTask(SignalTask { task_id: id(1).to_vec(), name: name.into(), value: b"1".to_vec(), ..SignalTask::default() })
}

fn fork(from_step: u32) -> Body {
    Body::Fork(Fork { task_id: id(1).to_vec(), fork_id: id(2).to_vec(), from_step, ..Fork::default() })
}

fn outcome(cluster: &mut Cluster, body: Body) -> Outcome {
    cluster.run(vec![body]).outcomes.remove(0)
}

#[test]
fn only_open_questions_count_against_their_limit() {
    let (mut cluster, most) = (holding(1), OPEN_QUESTIONS_MAX as u32);
    assert!(outcome(&mut cluster, record(1, (0..most).map(wait))).is_accepted());
    assert_eq!(outcome(&mut cluster, record(1, [wait(most)])).refusal(), Refusal::TooManySteps);
    assert!(outcome(&mut cluster, send("go")).is_accepted());
    assert!(outcome(&mut cluster, record(1, [wait(most)])).is_accepted());
    cluster.check();
}

#[test]
fn a_full_queue_only_accepts_a_signal_that_the_task_is_waiting_for() {
    let mut cluster = holding(1);
    assert!(cluster.run(vec![send("other"); QUEUED_SIGNALS_MAX]).outcomes.iter().all(Outcome::is_accepted));
    assert_eq!(outcome(&mut cluster, send("go")).refusal(), Refusal::TooMany);
    cluster.run(vec![record(1, [wait(0)])]);
    assert!(outcome(&mut cluster, send("go")).is_accepted());
    assert_eq!(steps::rows_of(&cluster, id(1))[0].1.state(), StepState::Completed);
    cluster.check();
}

/// Each task has a second wait for the same signal, so the second command must continue where the first one stopped.
#[test]
fn a_signal_delivered_in_batches_ends_only_one_wait_per_task() {
    let count = TOLD_MAX as u64 + 5;
    let mut cluster = holding(count);
    cluster.run((1..=count).map(|task| record(task, [wait(0), wait(1)])).collect());
    cluster.run(vec![Body::SendSignal(SendSignal { tenant: "default".into(), name: "go".into(), value: b"1".to_vec() })]);
    let rest = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 10).expect("the signal is still waking tasks");
    cluster.run(vec![Body::Expire(rest)]);
    assert_eq!(cluster.machine.due(cluster.cluster_us, cluster.wall_us, 10), None);
    assert!(cluster.rows.tasks().all(|(_, row)| row.dialogue.is_some_and(|dialogue| dialogue.open.len() == 1)));
}

#[test]
fn a_fork_lists_the_first_kept_effects_and_counts_all() {
    let (mut cluster, count) = (holding(1), KEPT_EFFECTS_LISTED_MAX as u32 + 1);
    cluster.run(vec![record(1, (0..count).map(|n| entry(n, StepKind::Effect)))]);
    let kept = outcome(&mut cluster, fork(1)).step.expect("the outcome lists the kept effects");
    assert_eq!((kept.kept.len(), kept.kept_count), (KEPT_EFFECTS_LISTED_MAX, count));
    cluster.check();
}

#[test]
fn a_blob_can_be_deleted_only_when_neither_a_task_nor_its_fork_refers_to_it() {
    let mut cluster = holding(1);
    [1, 2].into_iter().for_each(|number| blobs::store(&mut cluster, number));
    let result = |n, blob| StepRecord { result: blobs::reference(blob), ..entry(n, StepKind::Step) };
    cluster.run(vec![record(1, [result(0, 1), result(1, 2)]), fork(2)]);
    let (task_id, agent_id, checkpoint) = (id(1).to_vec(), "a".into(), b"1".to_vec());
    cluster.run(vec![Body::ForgetSteps(ForgetSteps {
        task_id,
        epoch: 1,
        agent_id,
        generation: 0,
        checkpoint,
        notes: Vec::new(),
    })]);
    let delete = |number| Body::DeleteBlob(DeleteBlob { tenant: "default".into(), sha256: blobs::sha256(number) });
    let refusals: Vec<Refusal> =
        cluster.run(vec![delete(1), delete(2), delete(2)]).outcomes.iter().map(Outcome::refusal).collect();
    assert_eq!(refusals, [Refusal::WrongState, Refusal::None, Refusal::NotFound]);
    cluster.check();
}

/// Wraps a state store and counts the rows that are read.
struct Counting<'a>(&'a dyn StateRead, Cell<usize>);

impl StateRead for Counting<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.1.set(self.1.get() + 1);
        self.0.get(cf, key)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        self.0.scan(cf, prefix, start, &mut |key, value| {
            self.1.set(self.1.get() + 1);
            visit(key, value)
        })
    }
}

/// Returns how many rows are read and written to record a step, wait for a signal, suspend and receive the signal. The task's
/// journal already has `entries` entries.
fn work_after(entries: u32) -> (usize, usize) {
    let mut cluster = holding(1);
    cluster.run(vec![record(1, (0..entries).map(|n| entry(n, StepKind::Step)))]);
    let (task_id, seen_number) = (id(1).to_vec(), Some(entries + 2));
    let suspend = Body::AwaitSteps(AwaitSteps { task_id, epoch: 1, agent_id: "a".into(), seen_number, ..AwaitSteps::default() });
    let bodies = [record(1, [entry(entries, StepKind::Step), wait(entries + 1)]), suspend, send("go")];
    let commands = bodies.map(|body| cluster.command(body)).into();
    let payload = EntryPayload { cluster_us: cluster.cluster_us, wall_us: cluster.wall_us, seed: 1, commands };
    let (rows, index) = (Counting(&cluster.rows, Cell::new(0)), cluster.machine.applied_index() + 1);
    let applied = cluster.machine.apply(&rows, index, 1, &payload).expect("memory can be read");
    let statuses: Vec<Status> = applied.outcomes.iter().map(Outcome::status).collect();
    assert_eq!(statuses, [Status::Running, Status::InputRequired, Status::Ready]);
    (rows.1.get(), applied.changes.len())
}

#[test]
fn recording_waiting_and_answering_cost_the_same_in_a_long_journal() {
    assert_eq!(work_after(5_000), work_after(10));
}

#[test]
fn a_journal_stays_with_its_sdk_from_version_12() {
    for (machine_version, value, required) in
        [(12, "typescript", Some("typescript")), (12, "false", None), (11, "typescript", None)]
    {
        let mut cluster = Cluster::of_version(machine_version);
        let Body::RegisterAgent(mut agent) = register("a", "n1", 1) else { unreachable!() };
        agent.labels[0].value = value.into();
        cluster.run(vec![Body::RegisterAgent(agent), submit(spec(id(1)))]);
        let agent_epoch = cluster.machine.agent("a").expect("an agent").row().agent_epoch;
        let item = Assignment { task_id: id(1).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
        cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
        cluster.run(vec![record(1, [entry(0, StepKind::Step)])]);
        let labels = cluster.row(id(1)).expect("the task").requirements.unwrap_or_default().labels;
        let found = labels.iter().find(|label| label.key == codec::row::JOURNAL_LABEL).map(|label| label.value.as_str());
        assert_eq!(found, required, "{machine_version} {value}");
    }
}
