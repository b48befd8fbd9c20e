//! What it costs to write the rows of plain tasks to the state store: batches as apply makes them, of tasks that come and go.
//!
//! `cargo run --release -p store --example write_rate [TASKS]`. Times are the thread's own.

use std::time::Duration;

use codec::TaskId;
use codec::row::{Cf, Change, Status, ValueKind, index, key};
use store::StateStore;
use store::rocks::{RocksOptions, RocksState};

const BATCH: u64 = 64;

/// What this thread has had of a processor.
fn cpu_time() -> Duration {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local that lives through the call.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut now) }, 0);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

fn id(n: u64) -> TaskId {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&n.to_be_bytes());
    bytes[8..].copy_from_slice(&n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    TaskId(bytes)
}

/// The rows of a task that is submitted and handed over at once, and of its completion.
fn life(n: u64) -> [Vec<Change>; 2] {
    let (id, at) = (id(n), 1_700_000_000_000_000 + n * 200);
    let set = |cf, key, bytes| Change { cf, key, value: Some(vec![b'x'; bytes]) };
    let listed = |key, there: bool| Change { cf: Cf::Index, key, value: there.then(Vec::new) };
    let begun = vec![
        set(Cf::Task, key::task(id), 190),
        set(Cf::Value, key::value(id, ValueKind::Payload, 0), 20),
        set(Cf::Event, key::event(2 * n), 150),
        listed(index::by_time("default", at, id), true),
        listed(index::by_type("default", "summarize", at, id), true),
        listed(index::by_status("default", Status::Assigned, at, id), true),
        listed(index::by_agent("agent-1", id), true),
    ];
    let ended = vec![
        set(Cf::Task, key::task(id), 230),
        set(Cf::Value, key::value(id, ValueKind::Result, 0), 20),
        set(Cf::Event, key::event(2 * n + 1), 90),
        set(Cf::Agent, b"agent-1".to_vec(), 60),
        listed(index::by_status("default", Status::Assigned, at, id), false),
        listed(index::by_status("default", Status::Completed, at, id), true),
        listed(index::by_agent("agent-1", id), false),
        listed(index::by_end(at, id), true),
    ];
    [begun, ended]
}

fn main() {
    let tasks: u64 = std::env::args().nth(1).and_then(|n| n.parse().ok()).unwrap_or(100_000);
    let folder = tempfile::tempdir().expect("a directory");
    let state = RocksState::open(&folder.path().join("state-1"), &RocksOptions::default(), true).expect("opened");
    let (mut spent, mut rows) = (Duration::ZERO, 0);
    for first in (0..tasks).step_by(BATCH as usize) {
        // The tasks that came one batch before end.
        let begun = (first..first + BATCH).flat_map(|n| std::mem::take(&mut life(n)[0]));
        let ended = (first.saturating_sub(BATCH)..first).flat_map(|n| std::mem::take(&mut life(n)[1]));
        let mut changes: Vec<Change> = begun.chain(ended).collect();
        changes.sort_by(|a, b| (a.cf, &a.key).cmp(&(b.cf, &b.key)));
        changes.dedup_by(|next, first| next.cf == first.cf && next.key == first.key);
        rows += changes.len() as u64;
        let started = cpu_time();
        state.write(&changes).expect("written");
        spent += cpu_time() - started;
    }
    println!("{tasks} tasks, {} rows each: {} ns a task", rows / tasks, spent.as_nanos() as u64 / tasks);
}
