//! Checks that retention can delete every ended task, and that it leaves none of their rows behind. It works on a copy of the
//! final state, so every run checks it.

use codec::command::{Body, Command};
use codec::document::Retention as Limits;
use codec::row::{Cf, index};
use codec::{EntryPayload, Refusal};
use machine::{Machine, RetentionCursor};

use super::replay::Replay;
use super::{Check, broken, indexes};

const NAME: &str = "retention leaves no rows";
const READABLE: &str = "in-memory reads cannot fail";
/// Number of items that one command deletes. It is small, so that the tasks of one log entry are often deleted apart.
const STEP_ITEMS: usize = 37;
const STEPS_MAX: usize = 1_000;
/// The indexes whose rows all belong to tasks.
const OF_TASKS: [u8; 8] = [
    index::BY_TIME,
    index::BY_TYPE,
    index::BY_STATUS,
    index::BY_END,
    index::BY_PARENT,
    index::BY_AGENT,
    index::BY_CALL,
    index::BY_LIVE,
];

pub fn at_the_end(replay: &Replay) -> Check {
    let mut rows = replay.rows.clone();
    let mut machine = Machine::load(&rows).expect("the rows were loaded by an earlier check");
    let limits = Limits { tasks_max: 0, ..Limits::default() };
    for step in 0..STEPS_MAX {
        if step <= 1 {
            indexes::stored(&rows)?;
        }
        let found = machine.retention(&rows, &limits, STEP_ITEMS, &mut RetentionCursor::default()).expect(READABLE);
        let Some(found) = found else { break };
        let term = machine.applied_term();
        let commands = vec![Command { term, body: Some(Body::Retention(found)), ..Command::default() }];
        let entry = EntryPayload { cluster_us: machine.cluster_us(), wall_us: machine.wall_us(), commands, ..Default::default() };
        let applied = machine.apply(&rows, machine.applied_index() + 1, term, &entry).expect(READABLE);
        if let Some(outcome) = applied.outcomes.iter().find(|outcome| outcome.refusal == Refusal::InternalInvariant as i32) {
            return broken(NAME, outcome.detail.clone());
        }
        rows.write(applied.changes);
    }
    if Machine::hash_of_rows(&rows).expect(READABLE) != machine.hash() {
        return broken("equal hash", "the rows that retention left do not match the state hash".to_owned());
    }
    if machine.live_tasks() > 0 {
        return indexes::stored(&rows);
    }
    let of_tasks = rows.family(Cf::Index).filter(|(key, _)| OF_TASKS.contains(&key[0]));
    match rows.family(Cf::Task).chain(rows.family(Cf::Value)).chain(of_tasks).next() {
        Some((key, _)) => broken(NAME, format!("the row {key:02x?} remains after every task has expired")),
        None => Ok(()),
    }
}
