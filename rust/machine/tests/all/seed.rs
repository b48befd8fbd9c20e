//! Tests starting a new cluster from a restored state.

use codec::Refusal;
use codec::command::*;
use codec::row::{AgentStatus, Cf, Status};

use crate::common::{Cluster, conversations, id, register, release, seeded, spec, submit};
use crate::script::Scenario;

fn assign(cluster: &mut Cluster, task: u64, agent: &str) -> u32 {
    let row = cluster.row(id(task)).expect("submitted");
    let agent_epoch = cluster.machine.agent(agent).expect("registered").row().agent_epoch;
    let (task_id, agent_id) = (id(task).to_vec(), agent.to_owned());
    let item = Assignment { task_id, epoch: row.epoch, agent_id, agent_epoch, terms: vec![], ..Assignment::default() };
    cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
    let row = cluster.row(id(task)).expect("submitted");
    assert_eq!(row.status, Status::Assigned as i32);
    row.epoch
}

fn complete(task: u64, epoch: u32) -> Body {
    let (task_id, agent_id) = (id(task).to_vec(), "a".to_owned());
    Body::Complete(Complete { task_id, epoch, agent_id, result: b"1".to_vec(), ..Complete::default() })
}

/// Restores a backup with a completed, an assigned, a running, a cancelling and a ready task. The assigned and running tasks
/// become ready in a new epoch without using up a retry, and the cancelling task becomes cancelled. The agent is marked as lost,
/// and commands from the old cluster are rejected.
#[test]
fn a_restore_ends_the_attempts_proposers_and_memberships_of_the_old_cluster() {
    let mut old = Cluster::new();
    old.run(vec![register("a", "n1", 8)]);
    for task in 1..=5 {
        old.run(vec![submit(spec(id(task)))]);
    }
    let epochs: Vec<u32> = (1..=4).map(|task| assign(&mut old, task, "a")).collect();
    let start = |task: u64| {
        let (task_id, agent_id) = (id(task).to_vec(), "a".to_owned());
        Body::Start(Start { task_id, epoch: epochs[task as usize - 1], agent_id })
    };
    old.run(vec![start(1), start(3), start(4), complete(1, epochs[0])]);
    old.run(vec![Body::Cancel(Cancel { task_id: id(4).to_vec(), grace_ms: 60_000, ..Cancel::default() })]);
    assert_eq!(old.row(id(4)).expect("there").status, Status::Cancelling as i32);
    let agent_epoch = old.machine.agent("a").expect("registered").row().agent_epoch;

    let mut new = seeded(&old);
    new.check();
    for (task, status, epoch) in [
        (1, Status::Completed, epochs[0]),
        (2, Status::Ready, epochs[1] + 1),
        (3, Status::Ready, epochs[2] + 1),
        (4, Status::Cancelled, epochs[3] + 1),
        (5, Status::Ready, 0),
    ] {
        let row = new.row(id(task)).expect("kept");
        assert_eq!((row.status, row.epoch, row.retry_count), (status as i32, epoch, 0), "task {task}");
    }
    assert_eq!(new.machine.agent("a").expect("kept").status(), AgentStatus::Lost);
    assert_eq!(new.machine.members().map(|(name, m)| (name, m.raft_id)).collect::<Vec<_>>(), [("m1", 71), ("m2", 72)]);
    assert_eq!((new.machine.cluster_id(), new.machine.configuration().voters), (7, vec![71, 72]));
    assert_eq!((new.machine.applied_index(), new.machine.applied_term()), (1, 1));
    assert_eq!(new.rows.family(Cf::Proposer).count(), 0);
    assert_eq!(new.machine.cluster_us(), old.machine.cluster_us());

    // The new cluster rejects commands from old proposers, and results from old attempts.
    let late = new.command(complete(3, epochs[2]));
    assert_eq!(new.apply(vec![late]).outcomes[0].refusal, Refusal::ProposerUnknown as i32);
    new.open_proposer();
    assert_eq!(new.run(vec![register("a", "m1", 8)]).outcomes[0].refusal, Refusal::RestoreUnconfirmed as i32);
    new.run(vec![release()]);
    let outcome = new.run(vec![complete(3, epochs[2])]).outcomes.remove(0);
    assert_eq!(outcome.refusal, Refusal::StaleEpoch as i32, "{outcome:?}");
    // When the agent registers again, its epoch is higher than any that the old cluster could have issued since the backup.
    let outcome = new.run(vec![register("a", "m1", 8)]).outcomes.remove(0);
    assert!(outcome.agent_epoch > agent_epoch + 1_000_000_000, "{outcome:?}");
    let epoch = assign(&mut new, 3, "a");
    assert_eq!(new.run(vec![complete(3, epoch)]).outcomes[0].refusal, 0);
    new.check();
}

#[test]
fn restoring_is_deterministic() {
    let mut old = Cluster::new();
    old.run(vec![register("a", "n1", 8), submit(spec(id(1)))]);
    assign(&mut old, 1, "a");
    assert!(seeded(&old).rows == seeded(&old).rows);
    // A backup of the restored cluster can be restored as well.
    seeded(&seeded(&old)).check();
}

#[test]
fn a_turn_that_a_restore_ends_releases_its_held_items() {
    let mut old = Scenario::new();
    for line in "agent a|submit turn session=u|assign turn a|update-session u append=note|cancel turn grace_ms=5000".split('|') {
        old.step(line);
    }
    assert_eq!(conversations::held(&old.cluster, "u"), ["note"]);
    let new = seeded(&old.cluster);
    assert_eq!(conversations::items(&new, "u"), ["note"]);
    new.check();
}
