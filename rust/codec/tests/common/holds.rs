//! Samples for the locks and claims that tasks keep between attempts, which were added in machine version 7.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;

use super::commands::entry;
use super::sample::*;

/// Returns commands whose new fields can safely be dropped for a cluster on an older machine version.
pub fn optional_bodies() -> [(&'static str, Body); 3] {
    let acquire = AcquireLock { keep: LockKeep::Retries as i32, yields: true, ..AcquireLock::default() };
    [
        ("command_acquire_lock_keep", Body::AcquireLock(acquire)),
        ("command_release_lock_keep", Body::ReleaseLock(ReleaseLock { keep: true, ..ReleaseLock::default() })),
        ("command_begin_step_borrows", Body::BeginStep(BeginStep { borrows: true, ..BeginStep::default() })),
    ]
}

pub fn opting_out() -> Submit {
    Submit { tasks: vec![TaskSpec { releases_while_waiting: true, ..TaskSpec::default() }], ..Submit::default() }
}

pub fn samples() -> Vec<Sample> {
    let wanted_lock = Some(WantedLock { name: text("door"), shared: true, ..WantedLock::default() });
    let holding = Holding { claims: true, key: true, displaced: true, last_agent_id: text("a"), wanted_lock };
    let task = TaskRow {
        holding: Some(holding.into()),
        releases_while_waiting: true,
        held_back: HeldBack::Lock as i32,
        steps: Some(Steps { open: vec![OpenStep { borrows: true, ..OpenStep::default() }], ..Steps::default() }.into()),
        ..TaskRow::default()
    };
    let hold = LockHold { keep: LockKeep::Waits as i32, kept: true, carried: true, ..lock_hold() };
    let wait = LockWait { keep: LockKeep::Declined as i32, yields: true, ancestors: vec![id(1)], ..LockWait::default() };
    let lock = LockRow { holders: vec![hold], waiting: vec![wait], revision: 3 };
    let bodies = optional_bodies().into_iter().chain([("command_submit_releases", Body::Submit(opting_out()))]);
    let commands = bodies.map(|(name, body)| frame_sample(name, FrameKind::EntryPayload, entry(body)));
    [row_sample("task_holding", task), row_sample("lock_kept", lock)].into_iter().chain(commands).collect()
}
