//! Tests that each mutant in `loops` introduces its bug when it is selected, and only then.
#![allow(clippy::unwrap_used)]

#[path = "../../../rust/machine/tests/common/mod.rs"]
mod common;
mod support;

use codec::command::{Assign, Assignment, Body, RecordSteps, StepId, StepRecord};
use common::{Cluster, id, register, spec, submit};
use loops::AgentNews;
use loops::agent_stream::{AgentStream, Held, Message};
use support::only_with;

#[test]
fn named_revision_unchecked_serves_a_read_from_an_older_state() {
    only_with("named-revision-unchecked", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![submit(spec(id(1)))]);
        loops::revisions::includes(&cluster.rows, cluster.machine.revision() + 1).unwrap()
    });
}

fn read_all(stream: &mut AgentStream, cluster: &Cluster) -> Vec<Message> {
    let mut messages = Vec::new();
    while stream.has_more() {
        stream.step(&cluster.rows, &mut messages).unwrap();
    }
    messages
}

#[test]
fn delivery_names_old_revision_misses_a_recorded_step() {
    only_with("delivery-names-old-revision", || {
        let mut cluster = Cluster::new();
        cluster.run(vec![register("a", "n1", 1), submit(spec(id(1)))]);
        let agent_epoch = cluster.machine.agent("a").unwrap().row().agent_epoch;
        let item = Assignment { task_id: id(1).to_vec(), agent_id: "a".into(), agent_epoch, ..Assignment::default() };
        cluster.run(vec![Body::Assign(Assign { items: vec![item], ..Assign::default() })]);
        let steps = vec![StepRecord { id: Some(StepId { name: "s".into(), ..StepId::default() }), ..StepRecord::default() }];
        let record = RecordSteps { task_id: id(1).to_vec(), epoch: 1, agent_id: "a".into(), steps, ..RecordSteps::default() };
        cluster.run(vec![Body::RecordSteps(record)]);
        let mut stream = AgentStream::new("a".into(), agent_epoch, String::new(), Held::new());
        // A store lists an agent's tasks in memory. These plain rows have no such list, so the stream must be told.
        read_all(&mut stream, &cluster);
        stream.note(AgentNews { tasks: [id(1)].into(), ..AgentNews::default() });
        let messages = read_all(&mut stream, &cluster);
        let named = messages.iter().find_map(|message| match message {
            Message::Assign { revision, .. } => *revision,
            _ => None,
        });
        named.unwrap() < cluster.machine.revision()
    });
}
