//! Tests the feed against a small in-memory state.

use std::collections::{BTreeMap, BTreeSet};

use codec::command::{Amount, Concurrency, Gang, Label, StartRules};
use codec::document::Pause;
use codec::row::{AgentRow, AgentStatus, TENANT_LABEL};
use machine::RowRef;
use serde_json::{Value, json};

use super::*;

#[derive(Default)]
struct State {
    tasks: BTreeMap<TaskId, TaskRow>,
    agents: BTreeMap<String, AgentRow>,
    draining: BTreeSet<String>,
    pauses: Vec<Pause>,
    weight: u32,
}

impl Live for State {
    fn task(&self, id: TaskId) -> Option<RowRef<'_>> {
        self.tasks.get(&id).cloned().map(|row| RowRef::Own(Box::new(row)))
    }
    fn graph(&self, parent: TaskId) -> Vec<(TaskId, TaskRow)> {
        self.tasks.iter().filter(|(_, row)| row.parent_id == parent.0).map(|(id, row)| (*id, row.clone())).collect()
    }
    fn each_placeable(&self, visit: &mut dyn FnMut(TaskId, &TaskRow)) {
        self.tasks.iter().for_each(|(id, row)| visit(*id, row));
    }
    fn agent(&self, agent_id: &str) -> Option<AgentRow> {
        self.agents.get(agent_id).cloned()
    }
    fn each_agent(&self, visit: &mut dyn FnMut(&str, &AgentRow)) {
        self.agents.iter().for_each(|(id, row)| visit(id, row));
    }
    fn any_agent(&self, is_match: &mut dyn FnMut(&AgentRow) -> bool) -> bool {
        self.agents.values().any(is_match)
    }
    fn drain_until(&self, node_id: &str) -> Option<u64> {
        self.draining.contains(node_id).then_some(7)
    }
    fn is_held_back(&self, task: &TaskRow) -> bool {
        self.pauses.iter().any(|pause| pause.holds(task))
    }
    fn each_stopping(&self, _: &mut dyn FnMut(&codec::row::StoppingRow)) {}

    fn key_places(&self, _: &[u8]) -> Option<machine::KeyPlaces> {
        None
    }
    fn key_user(&self, _: TaskId) -> machine::KeyUser {
        machine::KeyUser::default()
    }
    fn root_of(&self, _: TaskId) -> Option<TaskId> {
        None
    }
    fn priority_of_waiters(&self, _: &str, _: TaskId) -> Option<i32> {
        None
    }
    fn any_waits(&self) -> bool {
        self.tasks.values().any(|row| row.status() == Status::Ready)
    }
    fn weights(&self) -> [u16; 6] {
        [1, 2, 3, 4, 5, 6]
    }
    fn tenant_weight(&self, _: &str) -> u32 {
        self.weight
    }
    fn times(&self) -> (u64, u64) {
        (11, 22)
    }
}

fn id(number: u8) -> TaskId {
    TaskId([number; 16])
}

fn task(status: Status, agent: &str) -> TaskRow {
    TaskRow { status: status as i32, assigned_agent_id: agent.into(), task_type: "t".into(), epoch: 3, ..TaskRow::default() }
}

fn state() -> State {
    let mut state = State::default();
    state.agents.insert("a".into(), AgentRow { node_id: "n".into(), agent_epoch: 9, ..AgentRow::default() });
    state.tasks.insert(id(1), task(Status::Ready, ""));
    state.tasks.insert(id(2), task(Status::Running, "a"));
    state.tasks.insert(id(3), task(Status::Blocked, ""));
    state
}

fn now(feed: &Feed) -> Option<Batch> {
    feed.wait(Duration::ZERO)
}

fn ops(batch: &Batch) -> Vec<(u8, u8)> {
    batch.columns.op.iter().copied().zip(batch.columns.task.chunks(16).map(|id| id[0])).collect()
}

fn objects(items: &[String]) -> Vec<Value> {
    items.iter().map(|item| serde_json::from_str(item).expect("JSON")).collect()
}

/// A new leader gets one batch with the whole queue, the running tasks and all agents.
#[test]
fn a_new_leader_sends_the_whole_state_once() {
    let (feed, state) = (Feed::default(), state());
    feed.applied(&[Signal::Ready { task: id(1) }], &state);
    assert!(now(&feed).is_none(), "a follower must not collect changes");
    feed.role(true, 5, &state);
    let batch = now(&feed).expect("a batch");
    assert_eq!((batch.reset, batch.leader, batch.term, batch.cluster_us, batch.wall_us), (true, true, 5, 11, 22));
    assert_eq!(ops(&batch), [(1, 1), (3, 2)]);
    assert_eq!(batch.columns.epoch, [3, 0, 0, 0, 3, 0, 0, 0]);
    assert_eq!(objects(&batch.columns.classes).len(), 1, "both tasks share a class");
    let agents = objects(&batch.columns.agents);
    assert_eq!((&agents[0]["agent"], &agents[0]["agent_epoch"], &agents[0]["placeable"]), (&json!(0), &json!(9), &json!(true)));
    assert!(now(&feed).is_none());
}

/// One batch reports the loss of leadership. When leadership is regained, the whole state is sent again.
#[test]
fn losing_leadership_notifies_the_policy_and_clears_the_feed() {
    let (feed, state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    feed.role(false, 6, &state);
    let batch = now(&feed).expect("a batch that reports the lost leadership");
    assert!(!batch.leader && !batch.reset && batch.columns.is_empty());
    feed.applied(&[Signal::Ready { task: id(1) }], &state);
    assert!(now(&feed).is_none());
    feed.role(true, 7, &state);
    assert!(now(&feed).expect("a batch").reset);
}

/// A new leader's policy must know which agent has prefetched which task.
#[test]
fn a_prefetched_task_is_sent_with_its_agent() {
    let (feed, mut state) = (Feed::default(), state());
    state.agents.insert("b".into(), AgentRow { prefetch: 1, ..AgentRow::default() });
    state.tasks.insert(id(1), TaskRow { ahead_agent_id: "b".into(), ..task(Status::Ready, "") });
    feed.role(true, 5, &state);
    let batch = now(&feed).expect("a batch");
    assert_eq!((u16::from(batch.columns.flags[0]), batch.columns.agent[0]), (flags::AHEAD, 1));
    let told = objects(&batch.columns.agents);
    assert_eq!((&told[0]["prefetch"], &told[1]["prefetch"]), (&json!(0), &json!(1)));
}

#[test]
fn changes_are_sent_in_log_order() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    state.tasks.insert(id(1), task(Status::Assigned, "a"));
    state.tasks.insert(id(4), TaskRow { excluded_agents: vec!["b".into()], ..task(Status::Ready, "") });
    let freed = Signal::Freed {
        cause: machine::EndCause::Other,
        task: id(2),
        agent: "a".into(),
        started: true,
        run_us: 70,
        success: Some(true),
        kind: Default::default(),
        size_hint: 8,
        quality_bp: Some(9_000),
    };
    let signals = [
        Signal::Taken { task: id(1), agent: "a".into(), waited_us: 0 },
        freed,
        Signal::Ready { task: id(4) },
        Signal::Ready { task: id(99) },
    ];
    feed.applied(&signals, &state);
    let batch = now(&feed).expect("a batch");
    assert!(!batch.reset);
    assert_eq!(ops(&batch), [(3, 1), (4, 2), (1, 4)], "a finished task must not be sent as ready");
    assert_eq!(batch.columns.run_us.chunks(8).map(|c| c[0]).collect::<Vec<_>>(), [0, 70, 0]);
    assert_eq!(batch.columns.direct_us.len(), 8, "an assignment without score terms is direct, and is timed");
    assert_eq!((&batch.columns.success[..], &batch.columns.size_hint[8..16]), (&[0, 1, 0][..], &[8, 0, 0, 0, 0, 0, 0, 0][..]));
    assert_eq!(
        batch.columns.quality_bp.as_chunks::<2>().0.iter().map(|c| i16::from_le_bytes(*c)).collect::<Vec<_>>(),
        [-1, 9_000, -1]
    );
    assert_eq!(objects(&batch.columns.excluded), [json!(["04".repeat(16), ["b"]])]);
    assert!(batch.columns.classes.is_empty(), "the class is known");
}

/// In graph 9, task 6 depends on task 5. Task 7 belongs to another tenant and to no graph. The graph is sent once, in full, and
/// its tasks carry its number.
#[test]
fn a_graph_is_sent_in_full_with_its_first_task() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    let child = |position, status| TaskRow { parent_id: vec![9; 16], submit_position: position, ..task(status, "") };
    state.tasks.insert(id(5), child(1, Status::Ready));
    state.tasks.insert(id(6), TaskRow { dependencies: vec![vec![5; 16]], ..child(2, Status::Blocked) });
    state.tasks.insert(id(7), TaskRow { tenant: "other".into(), ..task(Status::Ready, "") });
    feed.applied(&[Signal::Ready { task: id(5) }, Signal::Ready { task: id(7) }], &state);
    let batch = now(&feed).expect("a batch");
    assert_eq!(objects(&batch.columns.graphs), [json!({"unit": 1, "tasks": [[1, 0], [2, 0]], "edges": [[1, 2]]})]);
    assert_eq!(batch.columns.unit, [1, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(batch.columns.tenant, [0, 0, 0, 0, 1, 0, 0, 0]);
    state.tasks.insert(id(6), child(2, Status::Ready));
    feed.applied(&[Signal::Ready { task: id(6) }], &state);
    let batch = now(&feed).expect("a batch");
    assert!(batch.columns.graphs.is_empty(), "the graph is known");
    assert_eq!(batch.columns.unit, [1, 0, 0, 0]);
    // The parent finishes and is then retried. The graph is sent again under a new number.
    let ended = |number| Signal::Status { task: id(number), status: Status::Failed };
    feed.applied(&[ended(9), ended(6), Signal::Ready { task: id(6) }], &state);
    let batch = now(&feed).expect("a batch");
    assert_eq!(batch.columns.graphs_ended, [1, 0, 0, 0]);
    assert_eq!((batch.columns.graphs.len(), &batch.columns.unit[..]), (1, &[2, 0, 0, 0][..]));
}

/// Tasks 1 and 4 are ready. Pausing the type of task 4 must not affect task 1.
#[test]
fn a_pause_removes_tasks_from_the_queue_until_it_is_lifted() {
    let (feed, mut state) = (Feed::default(), state());
    state.tasks.insert(id(4), TaskRow { task_type: "other".into(), ..task(Status::Ready, "") });
    feed.role(true, 5, &state);
    now(&feed);
    let pause = Pause { task_type: Some("other".into()), ..Pause::default() };
    state.pauses.push(pause.clone());
    feed.applied(&[Signal::Pause { before: Box::default(), after: pause.clone().into() }], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(2, 4)]);
    feed.applied(&[Signal::Ready { task: id(4) }, Signal::Stale { task: id(4), agent: "a".into() }], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(2, 4), (4, 4), (2, 4)], "the paused task must stay out of the queue");
    feed.replaced();
    feed.applied(&[], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(1, 1), (3, 2)], "the paused task must stay out of the queue after a reset");
    state.pauses.clear();
    feed.applied(&[Signal::Pause { before: pause.into(), after: Box::default() }], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(1, 4)]);
}

#[test]
fn weights_are_sent_on_reset_and_when_they_change() {
    let (feed, mut state) = (Feed::default(), state());
    state.weight = 3;
    feed.role(true, 5, &state);
    let columns = now(&feed).expect("a batch").columns;
    assert_eq!(columns.weights, [1, 0, 2, 0, 3, 0, 4, 0, 5, 0, 6, 0]);
    assert_eq!((columns.share_tenant, columns.share_weight), (vec![0; 4], vec![3, 0, 0, 0]));
    state.weight = 7;
    let changed = |tenant: &str| Signal::Tenant { tenant: tenant.into() };
    feed.applied(&[changed(""), changed("unknown"), Signal::Settings, Signal::Gone { task: id(1) }], &state);
    let columns = now(&feed).expect("a batch").columns;
    assert_eq!((columns.share_tenant, columns.share_weight), (vec![0; 4], vec![7, 0, 0, 0]));
    assert_eq!(columns.weights.len(), 12);
}

/// The parent of graph 9 adds task 6. The whole graph is sent again under the same number.
#[test]
fn a_graph_that_has_grown_is_sent_again() {
    let (feed, mut state) = (Feed::default(), state());
    let child = |position| TaskRow { parent_id: vec![9; 16], submit_position: position, ..task(Status::Ready, "") };
    state.tasks.insert(id(5), child(1));
    feed.role(true, 5, &state);
    now(&feed);
    state.tasks.insert(id(6), TaskRow { expected_ms: 30, ..child(2) });
    feed.applied(&[Signal::Expanded { task: id(9) }, Signal::Ready { task: id(6) }], &state);
    let batch = now(&feed).expect("a batch");
    let told = json!({"unit": 1, "tasks": [[1, 0], [2, 0]], "edges": [], "expected_us": [[2, 30_000]]});
    assert_eq!(objects(&batch.columns.graphs), [told]);
    assert_eq!(batch.columns.unit, [1, 0, 0, 0]);
    feed.applied(&[Signal::Expanded { task: id(8) }], &state);
    assert!(now(&feed).is_none(), "an unknown graph must not be sent before its first task");
}

/// The state machine rejects the assignment of task 1 to agent `a`. The reservation is released and the task is queued again.
#[test]
fn a_rejected_assignment_is_undone() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    feed.applied(&[Signal::Stale { task: id(1), agent: "a".into() }], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(4, 1), (1, 1)]);
    state.tasks.insert(id(1), task(Status::Running, "a"));
    feed.applied(&[Signal::Stale { task: id(1), agent: "a".into() }], &state);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(2, 1)], "a task that the agent holds must not be freed");
}

#[test]
fn an_agent_is_sent_again_when_it_or_its_node_changes() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    feed.applied(&[Signal::AgentChanged { agent: "a".into() }, Signal::Members], &state);
    assert!(now(&feed).is_none(), "nothing changed");
    state.draining.insert("n".into());
    feed.applied(&[Signal::Members], &state);
    assert_eq!(objects(&now(&feed).expect("a batch").columns.agents)[0]["placeable"], json!(false));
    state.agents.get_mut("a").expect("a").status = AgentStatus::Lost as i32;
    feed.applied(&[Signal::AgentChanged { agent: "a".into() }], &state);
    assert_eq!(objects(&now(&feed).expect("a batch").columns.agents)[0]["status"], json!("lost"));
    assert_eq!(feed.agent_ids(&[0, 1]), [Some("a".into()), None]);
}

#[test]
fn loads_and_progress_are_sent_with_the_next_operation_or_on_timeout() {
    let (feed, state) = (Feed::new(500), state());
    feed.role(true, 5, &state);
    now(&feed);
    feed.loads(&[("a".into(), [1, 2, 3]), ("unknown".into(), [1, 1, 1])]);
    feed.applied(&[Signal::Progressed { task: id(2), progress_bp: 258, checkpoint: true }, Signal::Gone { task: id(1) }], &state);
    let batch = now(&feed).expect("a batch");
    assert_eq!((batch.heartbeat_ms, ops(&batch)), (500, vec![(2, 1)]));
    let columns = batch.columns;
    assert_eq!((columns.load_agent.len(), columns.load_age_ms.len(), columns.load_bp), (4, 4, vec![1, 0, 2, 0, 3, 0]));
    assert_eq!((columns.progress_task, columns.progress_bp, columns.progress_flags), (vec![2; 16], vec![2, 1], vec![2]));
    assert!(now(&feed).is_none());
    feed.loads(&[("a".into(), [4, 5, 6])]);
    assert_eq!(now(&feed).expect("a batch with the load report").columns.load_bp, [4, 0, 5, 0, 6, 0]);
}

/// Two tasks share a concurrency key but have different maximums, and a third task is in a gang. Each limit and gang is sent
/// once.
#[test]
fn limits_and_gangs_are_sent_with_their_first_task() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    let limited = |key: &str, max| {
        let start = StartRules { concurrency: Some(Concurrency { key: key.into(), max }), ..StartRules::default() };
        TaskRow { start: Some(start.into()), ..task(Status::Ready, "") }
    };
    let gang = StartRules { gang: Some(Gang { id: "g".into(), size: 3 }), ..StartRules::default() };
    state.tasks.insert(id(4), limited("k", 1));
    state.tasks.insert(id(5), limited("k", 2));
    state.tasks.insert(id(6), TaskRow { start: Some(gang.clone().into()), ..task(Status::Ready, "") });
    state.tasks.insert(id(7), TaskRow { start: Some(gang.into()), attempts: 1, ..task(Status::Ready, "") });
    feed.applied(&[4, 5, 4, 6, 7].map(|number| Signal::Ready { task: id(number) }), &state);
    let columns = now(&feed).expect("a batch").columns;
    let first = |column: &[u8]| column.chunks(4).map(|c| c[0]).collect::<Vec<_>>();
    assert_eq!((first(&columns.limit), first(&columns.gang)), (vec![1, 2, 1, 0, 0], vec![0, 0, 0, 1, 0]));
    let limit = |limit, max| json!({"limit": limit, "key": 1, "max": max, "rate": 0, "per_minute": 0});
    assert_eq!(objects(&columns.limits), [limit(1, 1), limit(2, 2)]);
    assert_eq!(objects(&columns.gangs), [json!({"gang": 1, "size": 3})]);
}

/// The classes of two tenants can run on any agent until one registers that is dedicated to a tenant.
#[test]
fn classes_require_their_tenant_once_an_agent_is_dedicated() {
    let (feed, mut state) = (Feed::default(), state());
    for (number, tenant) in [(1, "red"), (2, "blue")] {
        state.tasks.insert(id(number), TaskRow { tenant: tenant.into(), ..task(Status::Ready, "") });
    }
    feed.role(true, 5, &state);
    let shared = objects(&now(&feed).expect("a batch").columns.classes);
    assert_eq!((shared.len(), shared[0].get("tenant")), (2, None));
    let label = Label { key: TENANT_LABEL.into(), value: "red".into() };
    state.agents.insert("b".into(), AgentRow { labels: vec![label], ..AgentRow::default() });
    feed.applied(&[Signal::AgentChanged { agent: "b".into() }], &state);
    let batch = now(&feed).expect("a batch");
    assert!(batch.reset);
    let tenants: Vec<_> = objects(&batch.columns.classes).iter().map(|class| class["tenant"].clone()).collect();
    assert_eq!(tenants, ["red", "blue"]);
    feed.applied(&[Signal::AgentChanged { agent: "b".into() }, Signal::Ready { task: id(1) }], &state);
    assert!(!now(&feed).expect("a batch").reset, "the feed must reset only once");
}

/// While a task is waiting, the end of an attempt is sent to the scheduling policy without delay. It is delayed if no task is
/// waiting, or if the state machine gave the agent its next task in the same batch.
#[test]
fn changes_that_need_no_decision_are_delayed() {
    let (feed, mut state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    let freed = Signal::Freed {
        cause: machine::EndCause::Other,
        task: id(2),
        agent: "a".into(),
        started: true,
        run_us: 70,
        success: Some(true),
        kind: Default::default(),
        size_hint: 0,
        quality_bp: None,
    };
    let is_urgent = |signals: &[Signal], state: &State| {
        now(&feed);
        feed.applied(signals, state);
        let inside = feed.inside.lock();
        assert!(inside.due(Instant::now()).is_some());
        inside.urgent
    };
    assert!(is_urgent(std::slice::from_ref(&freed), &state));
    let taken = Signal::Taken { task: id(4), agent: "a".into(), waited_us: 0 };
    state.tasks.insert(id(4), task(Status::Assigned, "a"));
    assert!(!is_urgent(&[freed.clone(), taken.clone()], &state));
    state.tasks.insert(id(4), TaskRow { score_terms: vec![1; 6], ..task(Status::Assigned, "a") });
    assert!(is_urgent(&[freed.clone(), taken], &state), "an assignment by the policy does not use up the freed slot");
    state.tasks.remove(&id(1));
    assert!(!is_urgent(&[freed], &state));
}

fn agent_for(task_type: &str) -> AgentRow {
    let resources = vec![Amount { name: "slots".into(), amount: 1 }];
    AgentRow { status: AgentStatus::Up as i32, task_types: vec![task_type.into()], resources, ..AgentRow::default() }
}

#[test]
fn a_task_that_no_agent_can_run_is_delayed_until_a_suitable_agent_appears() {
    let (feed, mut state) = (Feed::default(), State::default());
    state.agents.insert("other".into(), agent_for("other"));
    state.agents.insert("lost".into(), AgentRow { status: AgentStatus::Lost as i32, ..agent_for("t") });
    feed.role(true, 5, &state);
    now(&feed);
    state.tasks.insert(id(1), task(Status::Ready, ""));
    feed.applied(&[Signal::Ready { task: id(1) }], &state);
    assert!(!feed.inside.lock().urgent);
    state.agents.insert("new".into(), agent_for("t"));
    feed.applied(&[Signal::AgentChanged { agent: "new".into() }], &state);
    assert!(feed.inside.lock().urgent);
    assert_eq!(ops(&now(&feed).expect("a batch")), [(1, 1)]);
    state.tasks.insert(id(2), task(Status::Ready, ""));
    feed.applied(&[Signal::Ready { task: id(2) }], &state);
    assert!(feed.inside.lock().urgent);
}

#[test]
fn the_search_for_an_agent_is_left_to_the_policy_in_a_large_fleet() {
    let (feed, mut state) = (Feed::default(), State::default());
    state.agents.extend((0..COMPARISONS_MAX).map(|number| (number.to_string(), agent_for("other"))));
    feed.role(true, 5, &state);
    now(&feed);
    state.tasks.insert(id(1), task(Status::Ready, ""));
    feed.applied(&[Signal::Ready { task: id(1) }], &state);
    assert!(feed.inside.lock().urgent);
}

#[test]
fn a_replaced_state_causes_a_reset() {
    let (feed, state) = (Feed::default(), state());
    feed.role(true, 5, &state);
    now(&feed);
    feed.replaced();
    feed.applied(&[], &state);
    assert!(now(&feed).expect("a batch").reset);
}

#[test]
fn stop_interrupts_a_wait() {
    let feed = Feed::default();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| feed.wait(Duration::from_secs(60)));
        feed.stop();
        assert!(waiter.join().expect("no panic").is_none());
    });
    assert!(feed.wait(Duration::from_secs(60)).is_none());
}

#[test]
fn wake_interrupts_one_wait_and_loses_no_changes() {
    let (feed, state) = (Feed::default(), state());
    feed.wake();
    assert!(feed.wait(Duration::from_secs(60)).is_none());
    feed.wake();
    feed.role(true, 5, &state);
    assert!(feed.wait(Duration::from_secs(60)).expect("a batch").reset);
    assert!(now(&feed).is_none());
}

/// After the policy spends 4 ms on a batch, the next batch comes at least 12 ms later, even though a task is waiting.
#[test]
fn the_policy_idles_longer_than_it_works() {
    let (feed, worked) = (Feed::new(500), Duration::from_millis(4));
    let taken_at = Instant::now() - worked;
    {
        let mut inside = feed.inside.lock();
        (inside.taken_at, inside.deciding) = (Some(taken_at), true);
    }
    assert!(feed.wait(Duration::ZERO).is_none());
    let mut inside = feed.inside.lock();
    (inside.urgent, inside.since) = (true, Some(Instant::now()));
    let due = inside.due(Instant::now()).expect("a task waits");
    assert!(due >= taken_at + worked * (1 + REST) && due <= Instant::now() + LINGER);
}

fn ready_task(tenant: &str, task_type: String) -> TaskRow {
    TaskRow { tenant: tenant.into(), task_type, status: Status::Ready as i32, ..TaskRow::default() }
}

#[test]
fn a_restart_sends_everything_except_the_excluded_tenants() {
    let (feed, mut state) = (Feed::new(1), State::default());
    state.tasks.insert(TaskId([1; 16]), ready_task("a", "t".into()));
    state.tasks.insert(TaskId([2; 16]), ready_task("b", "t".into()));
    feed.role(true, 1, &state);
    feed.restart(BTreeSet::from(["a".to_owned()]));
    assert!(feed.wait(Duration::ZERO).is_none());
    feed.applied(&[], &state);
    let batch = feed.wait(Duration::ZERO).expect("a reset");
    assert_eq!((batch.reset, batch.columns.op), (true, vec![Op::Gone as u8, Op::Ready as u8]));
    assert_eq!(feed.tenants(), ["b"]);
}

#[test]
fn a_reset_drops_the_classes_of_deleted_tasks() {
    let (feed, mut state, task) = (Feed::new(1), State::default(), TaskId([1; 16]));
    feed.role(true, 1, &state);
    feed.wait(Duration::ZERO).expect("the first reset");
    let long = "t".repeat(POLICY_BYTES_MAX / 8 / 100);
    let resets = (0..150).filter(|number| {
        state.tasks.insert(task, ready_task("a", format!("{number}{long}")));
        feed.applied(&[Signal::Ready { task }], &state);
        feed.wait(Duration::ZERO).is_some_and(|batch| batch.reset)
    });
    assert_eq!(resets.count(), 1);
}
