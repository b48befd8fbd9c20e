//! Limits the rows, bytes and allocations that a trivial task costs. Unlike times, these do not depend on the machine.
//!
//! The limits are just above the measured values, which `cargo run --release -p machine --example apply_rate` prints.

mod workload;

use machine::MACHINE_VERSION;
use workload::Cost;

const TASKS: u64 = 2_000;

#[track_caller]
fn assert_at_most(cost: Cost, rows: f64, bytes: f64, allocations: f64) {
    for (what, sum, most) in
        [("rows", cost.rows, rows), ("bytes", cost.bytes, bytes), ("allocations", cost.allocations, allocations)]
    {
        let each = sum as f64 / TASKS as f64;
        assert!(each <= most, "a task costs {each} {what}, but at most {most} are expected: {cost:?} for {TASKS} tasks");
    }
}

#[test]
fn a_task_in_a_large_entry_stays_cheap() {
    let costs = workload::stream(MACHINE_VERSION, TASKS, 100);
    assert_at_most(costs.work(), 3.25, 1_030.0, 34.0);
    assert_at_most(costs.retention(), 1.1, 90.0, 6.5);
}

#[test]
fn a_task_in_a_small_entry_stays_cheap() {
    let costs = workload::stream(MACHINE_VERSION, TASKS, 5);
    assert_at_most(costs.work(), 6.5, 1_150.0, 61.0);
    assert_at_most(costs.retention(), 2.3, 105.0, 11.5);
}
