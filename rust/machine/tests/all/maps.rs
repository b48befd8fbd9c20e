//! Tests that a map creates each child once, in windows, and leaves no rows behind.

use codec::Refusal;
use codec::command::*;
use codec::row::{Cf, MapRow, SharedKind, ValueKind, key};
use machine::limits::{MAP_PAGE_ITEMS_MAX, MAP_WINDOW};

use crate::common::{Cluster, id, register, spec, submit};

const PAGE: u32 = MAP_PAGE_ITEMS_MAX as u32;

/// Returns a cluster in which agent `a` holds task 1 in epoch 1.
fn holding() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.run(vec![register("a", "n1", 1), submit(spec(id(1)))]);
    let agent_epoch = cluster.machine.agent("a").expect("it has registered").row().agent_epoch;
    let item = Assignment { task_id: id(1).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
    cluster
}

fn page(first: u32, size: u32) -> Body {
    Body::CallMap(CallMap {
        task_id: id(1).to_vec(),
        epoch: 1,
        agent_id: "a".into(),
        step: Some(StepId { name: "gather".into(), ..StepId::default() }),
        entry: Some(Entry { kind: StepKind::Child as i32, ..Entry::default() }),
        size,
        first,
        tasks: (first..size.min(first + PAGE)).map(|position| spec(id(position.into()))).collect(),
        room: PAGE,
        ..CallMap::default()
    })
}

fn children(cluster: &Cluster) -> u32 {
    u32::try_from(cluster.rows.family(Cf::Task).count() - 1).expect("a small number")
}

fn rounds(cluster: &Cluster) -> Vec<u64> {
    let prefix = key::all_shared(SharedKind::Map);
    let names = cluster.rows.family(Cf::Key).filter_map(|(key, _)| key.strip_prefix(&prefix[..]));
    names.filter_map(MapRow::parent_and_round).map(|(_, round)| round).collect()
}

fn pages(cluster: &Cluster) -> usize {
    cluster.rows.family(Cf::Value).filter(|(key, _)| key[16] == ValueKind::MapPage as u8).count()
}

#[test]
fn no_child_starts_before_the_list_is_whole_and_a_repeated_page_adds_none() {
    let mut cluster = holding();
    let size = 2 * PAGE + 1;
    cluster.run(vec![page(0, size), page(0, size)]);
    assert_eq!(cluster.run(vec![page(2 * PAGE, size)]).outcomes[0].refusal(), Refusal::Invalid);
    cluster.run(vec![page(PAGE, size), page(0, size)]);
    assert_eq!((children(&cluster), pages(&cluster)), (0, 2));
    cluster.run(vec![page(2 * PAGE, size), page(2 * PAGE, size)]);
    assert_eq!((children(&cluster), pages(&cluster)), (PAGE, 2));
    cluster.check_replay();
}

#[test]
fn a_full_window_gets_no_child_and_a_cancelled_map_leaves_no_rows() {
    let mut cluster = holding();
    let size = MAP_WINDOW + 2 * PAGE;
    for first in (0..size).step_by(MAP_PAGE_ITEMS_MAX) {
        cluster.run(vec![page(first, size)]);
    }
    let advance = Body::AdvanceMap(AdvanceMap { task_id: id(1).to_vec(), round: rounds(&cluster)[0], room: PAGE });
    for _ in 0..size / PAGE {
        cluster.run(vec![advance.clone()]);
    }
    assert_eq!((children(&cluster), pages(&cluster)), (MAP_WINDOW, 2));
    cluster.run(vec![Body::Cancel(Cancel { task_id: id(1).to_vec(), kill: true, grace_ms: 0 })]);
    cluster.advance_ms(1);
    for _ in 0..10 {
        let due = cluster.machine.due(cluster.cluster_us, cluster.wall_us, 1_000);
        cluster.run(due.map(Body::Expire).into_iter().chain([advance.clone()]).collect());
    }
    assert_eq!((children(&cluster), pages(&cluster), rounds(&cluster)), (MAP_WINDOW, 0, Vec::new()));
    assert_eq!(cluster.machine.hash(), machine::Machine::hash_of_rows(&cluster.rows).expect("readable"));
}
