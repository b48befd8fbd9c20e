//! Tests that each mutant of the indexes and the rows of events introduces its bug when it is selected, and only then.
#![allow(clippy::unwrap_used)]

#[path = "../../../rust/machine/tests/common/mod.rs"]
mod common;
mod support;

use codec::TaskId;
use codec::command::{Assign, Assignment, Body, Cancel, Fail, Retention, Retry};
use codec::row::{self, Cf, Change, StateRead, Status, TaskRow, index};
use common::{Cluster, id, register, spec, submit};
use store::StateStore;
use store::memory::{MemoryDisk, MemoryState};
use support::only_with;

fn write_task(state: &MemoryState, status: Status) {
    let task = TaskRow { status: status as i32, assigned_agent_id: "a".into(), ..TaskRow::default() };
    state.write(&[Change { cf: Cf::Task, key: vec![1; 16], value: Some(row::encode(&task)) }]).unwrap();
}

fn holds_a_task(rows: &dyn StateRead) -> bool {
    let (prefix, mut found) = (index::by_agent_prefix("a"), false);
    let visit = &mut |_: &[u8], _: &[u8]| {
        found = true;
        false
    };
    rows.scan(Cf::Index, &prefix, &prefix, visit).unwrap();
    found
}

#[test]
fn agent_keeps_lost_task_lists_a_task_that_is_ready_again() {
    only_with("agent-keeps-lost-task", || {
        let state = MemoryState::new(&MemoryDisk::default());
        write_task(&state, Status::Running);
        write_task(&state, Status::Ready);
        holds_a_task(&state)
    });
}

#[test]
fn view_sees_later_index_lists_a_task_that_the_view_does_not_have() {
    only_with("view-sees-later-index", || {
        let state = MemoryState::new(&MemoryDisk::default());
        let view = state.view();
        write_task(&state, Status::Running);
        holds_a_task(&*view)
    });
}

fn cancel(task: TaskId) -> Body {
    Body::Cancel(Cancel { task_id: task.to_vec(), kill: true, grace_ms: 0 })
}

fn has_keys(cluster: &Cluster, prefix: &[u8]) -> bool {
    !cluster.rows.index_keys(prefix).is_empty()
}

#[test]
fn retention_leaves_list_entry_lists_a_deleted_task() {
    only_with("retention-leaves-list-entry", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![submit(spec(id(1))), cancel(id(1))]);
        cluster.run(vec![Body::Retention(Retention { task_ids: vec![id(1).to_vec()], ..Retention::default() })]);
        has_keys(&cluster, &[index::BY_TIME])
    });
}

#[test]
fn reopened_stays_in_end_group_lists_a_live_task_as_ended() {
    only_with("reopened-stays-in-end-group", || {
        let (mut cluster, task_id) = (Cluster::new(), id(1).to_vec());
        cluster.run(vec![register("a", "n1", 1), submit(spec(id(1)))]);
        let agent_epoch = cluster.machine.agent("a").unwrap().row().agent_epoch;
        let item = Assignment { task_id: task_id.clone(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
        cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
        cluster.run(vec![Body::Fail(Fail { task_id: task_id.clone(), epoch: 1, agent_id: "a".into(), ..Fail::default() })]);
        assert!(has_keys(&cluster, &[index::BY_END]));
        cluster.run(vec![Body::Retry(Retry { task_id, ..Retry::default() })]);
        has_keys(&cluster, &[index::BY_END])
    });
}

#[test]
fn live_range_unmarked_early_hides_a_live_task() {
    only_with("live-range-unmarked-early", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![submit(spec(id(1))), submit(spec(id(2)))]);
        cluster.run(vec![cancel(id(1))]);
        !has_keys(&cluster, &index::by_live(id(2)))
    });
}

#[test]
fn event_counts_skip_empty_revision_moves_an_event_to_a_later_revision() {
    only_with("event-counts-skip-empty-revision", || {
        let mut cluster = Cluster::new();
        let applied = cluster.run(vec![submit(spec(id(1))), cancel(id(9)), submit(spec(id(2)))]);
        !cluster.rows.events().iter().any(|(revision, _)| *revision == applied.outcomes[0].revision)
    });
}
