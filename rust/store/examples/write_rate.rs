//! Measures what simple tasks cost the state store under sustained load. It writes batches like those of the state machine, and
//! deletes the oldest tasks as retention does.
//!
//! Run it with `cargo run --release -p store --example write_rate [KEPT] [TASKS]`. It first stores `KEPT` tasks, and then
//! measures the CPU time of `TASKS` more.

use std::time::Duration;

use codec::TaskId;
use codec::row::{self, Cf, Change, StateRead, Status, TaskRow, TimelineEvent, index, key};
use store::StateStore;
use store::rocks::{RocksOptions, RocksState};

/// Number of tasks that each batch submits, completes and deletes.
const BATCH: u64 = 100;
/// Number of batches whose events are kept.
const EVENTS_KEPT: u64 = 1_000;
/// Number of batches after which the program waits for compactions.
const SETTLE_EVERY: u64 = 2_000;

fn cpu_time(clock: libc::clockid_t) -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer refers to a local variable that outlives the call.
    assert_eq!(unsafe { libc::clock_gettime(clock, &raw mut now) }, 0);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

fn thread_time() -> Duration {
    cpu_time(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns the CPU time of RocksDB's flushes and compactions.
fn background_time() -> Duration {
    cpu_time(libc::CLOCK_PROCESS_CPUTIME_ID).saturating_sub(thread_time())
}

/// Returns the ids of a batch's tasks. They ascend and end in random bits, like generated ids.
fn ids(batch: u64) -> impl Iterator<Item = TaskId> {
    let id = |n: u64| u128::from(n) << 64 | u128::from(n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    (batch * BATCH..(batch + 1) * BATCH).map(move |n| TaskId(id(n).to_be_bytes()))
}

fn wall_us(batch: u64) -> u64 {
    1_700_000_000_000_000 + batch * 10_000
}

fn tasks(batch: u64, status: Status) -> impl Iterator<Item = Change> {
    ids(batch).zip(batch * BATCH..).map(move |(id, revision)| {
        let event = TimelineEvent { wall_us: wall_us(batch), revision, agent_id: "agent-1".into(), ..TimelineEvent::default() };
        let task = TaskRow {
            tenant: "default".into(),
            task_type: "summarize".into(),
            status: status as i32,
            assigned_agent_id: "agent-1".into(),
            created_wall_us: wall_us(batch),
            revision,
            body_hash: id.0.iter().rev().copied().collect(),
            payload: format!(r#"{{"number":{revision}}}"#).into_bytes(),
            timeline: vec![event; if status.ended() { 4 } else { 2 }],
            ..TaskRow::default()
        };
        Change { cf: Cf::Task, key: key::task(id), value: Some(row::encode(&task)) }
    })
}

fn groups(batch: u64) -> impl Iterator<Item = Change> {
    let (at, id) = (wall_us(batch), TaskId::default());
    let keys = [index::by_time("default", at, id), index::by_type("default", "summarize", at, id), index::by_end(at, id)];
    keys.into_iter().map(move |mut key| {
        key.truncate(key.len() - index::ENDING_BYTES);
        Change { cf: Cf::Index, key, value: Some(ids(batch).flat_map(|id| id.0).collect()) }
    })
}

/// Returns the changes of a batch that submits new tasks, completes those of the previous batch and deletes expired ones.
fn changes(batch: u64, expired: Option<u64>) -> Vec<Change> {
    let event = |id: TaskId| [&id.0[..], b"default summarize agent-1 and some other fields"].concat().repeat(4);
    let mut changes = vec![Change { cf: Cf::Event, key: key::event(batch), value: Some(ids(batch).flat_map(event).collect()) }];
    changes.extend(batch.checked_sub(EVENTS_KEPT).map(|old| Change { cf: Cf::Event, key: key::event(old), value: None }));
    changes.extend(tasks(batch + 1, Status::Assigned).chain(tasks(batch, Status::Completed)).chain(groups(batch)));
    if let Some(expired) = expired {
        changes.extend(ids(expired).map(|id| Change { cf: Cf::Task, key: key::task(id), value: None }));
        changes.extend(groups(expired).map(|group| Change { value: None, ..group }));
    }
    changes.sort_by(|a, b| (a.cf, &a.key).cmp(&(b.cf, &b.key)));
    changes
}

/// Waits until RocksDB has no more work. This program writes much faster than a node, so compactions would otherwise fall behind.
fn settle() {
    for _ in 0..1_000 {
        let before = background_time();
        std::thread::sleep(Duration::from_millis(200));
        if background_time().saturating_sub(before) < Duration::from_millis(1) {
            return;
        }
    }
}

fn main() {
    let number = |at, default| std::env::args().nth(at).and_then(|n| n.parse().ok()).unwrap_or(default) / BATCH;
    let (kept, measured): (u64, u64) = (number(1, 100_000), number(2, 500_000));
    let folder = tempfile::tempdir().expect("a directory");
    let state = RocksState::open(&folder.path().join("state-1"), &RocksOptions::default(), true).expect("opened");
    for batch in 0..kept {
        state.write(&changes(batch, None)).expect("written");
        if (kept - batch) % SETTLE_EVERY == 1 {
            settle();
        }
    }
    let ([mut reading, mut checking, mut writing], background) = ([Duration::ZERO; 3], background_time());
    for expired in 0..measured {
        let submitted = ids(kept + expired + 1);
        let (changes, ids) = (changes(kept + expired, Some(expired)), ids(expired).collect::<Vec<_>>());
        let began = thread_time();
        for cf in [Cf::Task, Cf::Value] {
            state.scan_each(cf, &ids, &mut |_, _| {}).expect("read");
        }
        let read = thread_time();
        for id in submitted {
            assert_eq!(state.get(Cf::Task, &id.0), Ok(None));
        }
        let checked = thread_time();
        state.write(&changes).expect("written");
        (reading, writing) = (reading + (read - began), writing + (thread_time() - checked));
        checking += checked - read;
        if expired % SETTLE_EVERY == SETTLE_EVERY - 1 {
            settle();
        }
    }
    settle();
    let [reading, checking, writing, background] =
        [reading, checking, writing, background_time() - background].map(|time| time.as_nanos() / u128::from(measured * BATCH));
    println!("ns for each task: {checking} to check its id, {writing} to write, {reading} to read for retention");
    println!("ns for each task in the background: {background} to flush and compact");
}
