//! Encodes an agent's assignments and commands as JSON, and parses its list of held attempts.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::document::Currency;
use codec::row::{StateRead, TaskRow, ValueKind};
pub use loops::agent_stream::Held;

use super::json::Object;
use super::result::inputs;
use super::{QueryError, Result, limits, source, task_value};

/// Parses the JSON array of `[task_id, epoch]` pairs in which an agent lists its attempts.
///
/// # Errors
/// Returns [`QueryError::Query`] if the array is malformed or longer than [`limits::HELD_MAX`].
pub fn held(bytes: &[u8]) -> Result<Held> {
    let bad = |what: &str| QueryError::Query(format!("held: {what}"));
    let pairs: Vec<(String, u32)> = serde_json::from_slice(bytes).map_err(|error| bad(&error.to_string()))?;
    if pairs.len() > limits::HELD_MAX {
        return Err(bad(&format!("must have at most {} items, got {}", limits::HELD_MAX, pairs.len())));
    }
    pairs
        .into_iter()
        .map(|(id, epoch)| Some((TaskId::parse(&id)?, epoch)))
        .collect::<Option<Held>>()
        .ok_or_else(|| bad("each item must be [task_id, epoch], and task_id must be a UUID"))
}

/// Writes one assignment. If the task is sent in advance, `after` lists the agent's other tasks. The task starts as a new attempt
/// when one of them finishes.
pub(super) fn write_assignment(
    out: &mut Vec<u8>,
    rows: &dyn StateRead,
    (id, epoch): (TaskId, u32),
    task: &TaskRow,
    after: Option<&[TaskId]>,
    revision: Option<u64>,
    currency: &Currency,
) -> Result<()> {
    let mut object = Object::new(out);
    object.id("task_id", &id.0);
    object.number("epoch", epoch.into());
    object.number("attempt", (task.attempts + u32::from(after.is_some())).into());
    object.number("submit_revision", task.submit_revision);
    if let Some(revision) = revision {
        object.number("revision", revision);
    }
    if let Some(after) = after {
        object.ids("after", after.iter().map(|other| &other.0[..]));
    }
    if task.confirm_start {
        object.boolean("confirm_start", true);
    }
    if task.devices != 0 {
        devices(object.value("devices"), rows, task)?;
        // The stream has decoded `task` without its requirements.
        let requirements = super::task_row(rows, id)?.and_then(|whole| whole.requirements).unwrap_or_default();
        super::task::amounts(object.value("resources"), &requirements.resources);
    }
    if task.steps.is_some() {
        object.boolean("has_steps", true);
    }
    if let Some(effects) = &task.effects {
        effects_in_doubt(object.value("effects_in_doubt"), effects);
    }
    if let Some(refusals) = task.plan_refusals.as_ref().filter(|refusals| !refusals.faults.is_empty()) {
        object.text("plan_faults", &refusals.faults);
    }
    if task.is_being_cancelled() {
        object.boolean("cancel_requested", true);
    }
    if !task.clone_of.is_empty() {
        object.id("clone_of", &task.clone_of);
    }
    object.text("task_type", &task.task_type);
    object.text("tenant", &task.tenant);
    match task.small_value(ValueKind::Payload) {
        Some(payload) => object.raw("task_data", payload),
        None => object.raw_or_null("task_data", task_value(rows, source(id, task), ValueKind::Payload)?.as_deref()),
    }
    inputs(object.value("inputs"), rows, task)?;
    let checkpoint = if task.has_checkpoint { task_value(rows, source(id, task), ValueKind::Checkpoint)? } else { None };
    object.raw_or_null("checkpoint", checkpoint.as_deref());
    if task.dialogue.as_ref().is_some_and(|dialogue| dialogue.answers > 0) {
        object.raw_or_null("answers", task_value(rows, id, ValueKind::Answers)?.as_deref());
    }
    super::conversation::session_of(&mut object, task);
    if task.due_wall_us > 0 {
        object.time("due_at", task.due_wall_us);
    }
    if task.reuse.is_some() {
        object.boolean("may_be_reused", true);
    }
    object.time("deadline", task.deadline_wall_us);
    object.number("run_ms", task.run_ms);
    object.text_or_null("quota", &task.quota);
    super::cost::accounting(&mut object, rows, task, currency)?;
    object.end();
    Ok(())
}

/// Writes the numbers of the attempt's devices as a JSON object with one array for each divided resource.
fn devices(out: &mut Vec<u8>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let agent = super::agent_row(rows, &task.assigned_agent_id)?.unwrap_or_default();
    let by_resource: BTreeMap<_, _> = machine::devices_by_resource(&agent.resources, task.devices).into_iter().collect();
    serde_json::to_writer(out, &by_resource).map_err(|error| QueryError::Query(error.to_string()))
}

/// Writes the effects as a JSON array of `{name, key, digest, key_marks}`. A missing field matches any value, so `[{}]` means
/// all effects.
fn effects_in_doubt(out: &mut Vec<u8>, effects: &codec::row::UnlistedEffects) {
    let sets = || std::iter::once(&effects.in_doubt).chain(effects.dropped.iter().map(|dropped| &dropped.effects));
    if sets().any(|set| set.has_all) {
        return out.extend(b"[{}]");
    }
    super::json::array(out, sets().flat_map(|set| &set.names), |out, effect| {
        let mut object = Object::new(out);
        object.text("name", &effect.name);
        effect.key.iter().for_each(|key| object.text("key", key));
        effect.digest.iter().for_each(|digest| object.text("digest", digest));
        if !effect.key_marks.is_empty() {
            super::json::array(object.value("key_marks"), &effect.key_marks, |out, mark| out.extend(mark.to_string().bytes()));
        }
        object.end();
    });
}

pub(super) fn command_json(kind: &str, attempt: Option<(TaskId, u32)>, reason: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    object.text("kind", kind);
    if let Some((id, epoch)) = attempt {
        object.id("task_id", &id.0);
        object.number("epoch", epoch.into());
    }
    object.text("reason", reason);
    object.end();
    out
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use crate::query::AgentStream;
    use codec::row::{
        AgentRow, AgentStatus, BudgetRow, BudgetUnit, Cf, DrainState, MemberRow, Reservation, SharedKind, Status, TimelineEvent,
        key,
    };
    use serde_json::json;

    fn assigned(rows: &mut Rows, number: u8, status: Status, epoch: u32) {
        let mut task = rows.plain_task(number, status);
        (task.assigned_agent_id, task.epoch, task.attempts) = ("a".to_owned(), epoch, 1);
        rows.put_task(task_id(number), &task);
        rows.put_value(task_id(number), ValueKind::Payload, format!("{{\"n\": {number}}}").as_bytes());
    }

    fn poll(rows: &Rows, held: &[(u8, u32)]) -> (serde_json::Value, serde_json::Value) {
        poll_at_most(rows, held, 100)
    }

    fn poll_at_most(rows: &Rows, held: &[(u8, u32)], assignments_max: usize) -> (serde_json::Value, serde_json::Value) {
        let held = held.iter().map(|&(n, epoch)| (task_id(n), epoch)).collect();
        let answer = AgentStream::new("a".into(), 3, String::new(), held).poll(rows, assignments_max, true).expect("read");
        (parsed(&answer.assignments), parsed(&answer.commands))
    }

    /// Of three assigned tasks, the agent lists one with its current epoch and one with an old epoch. The poll returns the two
    /// attempts that the agent lacks and revokes the old epoch.
    #[test]
    fn a_poll_returns_the_attempts_that_the_agent_lacks() {
        let mut rows = Rows::default();
        assigned(&mut rows, 1, Status::Running, 1);
        assigned(&mut rows, 2, Status::Assigned, 3);
        assigned(&mut rows, 3, Status::Assigned, 1);
        let (list, commands) = poll(&rows, &[(1, 1), (2, 1)]);
        let ids: Vec<_> = list.as_array().expect("array").iter().map(|a| (a["task_id"].clone(), a["epoch"].clone())).collect();
        assert_eq!(ids, [(json!(task_id(2).to_string()), json!(3)), (json!(task_id(3).to_string()), json!(1))]);
        assert_eq!(list[1]["task_data"], json!({"n": 3}));
        assert_eq!(list[1]["inputs"], json!({}));
        assert_eq!(commands, json!([{"kind": "revoke", "task_id": task_id(2).to_string(), "epoch": 1, "reason": "assigned"}]));
    }

    /// Task 1 is running, and task 2 is sent to the agent in advance. Task 2 is sent once, with the epoch of its next attempt, to
    /// start after task 1. It is revoked when the cluster takes it back from the agent.
    #[test]
    fn a_prefetched_task_lists_the_tasks_it_waits_for() {
        let mut rows = Rows::default();
        assigned(&mut rows, 1, Status::Running, 1);
        let ahead = TaskRow { ahead_agent_id: "a".into(), epoch: 4, attempts: 1, ..rows.plain_task(2, Status::Ready) };
        rows.put_task(task_id(2), &ahead);
        let (list, commands) = poll(&rows, &[(1, 1)]);
        assert_eq!((&list[0]["epoch"], &list[0]["attempt"]), (&json!(5), &json!(2)));
        assert_eq!(list[0]["after"], json!([task_id(1).to_string()]));
        assert_eq!(commands, json!([]));
        assert_eq!(poll(&rows, &[(1, 1), (2, 5)]), (json!([]), json!([])));
        let recalled = TaskRow { ahead_agent_id: String::new(), epoch: 5, ..ahead };
        rows.put_task(task_id(2), &recalled);
        assert_eq!(poll(&rows, &[(1, 1), (2, 5)]).1[0]["kind"], "revoke");
    }

    #[test]
    fn an_attempt_with_steps_is_sent_with_the_revision_of_each_delivery() {
        let mut rows = Rows::default();
        let held = TaskRow { epoch: 3, assigned_agent_id: "a".into(), ..rows.plain_task(1, Status::Running) };
        rows.put_task(task_id(1), &TaskRow { steps: Some(Box::default()), ..held });
        assigned(&mut rows, 2, Status::Assigned, 1);
        for revision in [40, 47] {
            rows.put(Cf::Meta, Vec::new(), codec::row::encode(&codec::row::MetaRow { revision, ..Default::default() }));
            let (list, _) = poll(&rows, &[]);
            assert_eq!((&list[0]["revision"], &list[1]["revision"]), (&json!(revision), &json!(null)));
        }
    }

    #[test]
    fn an_assignment_carries_the_confirm_start_flag() {
        let mut rows = Rows::default();
        let held = TaskRow { epoch: 3, assigned_agent_id: "a".into(), ..rows.plain_task(1, Status::Assigned) };
        rows.put_task(task_id(1), &TaskRow { confirm_start: true, ..held });
        assigned(&mut rows, 2, Status::Assigned, 1);
        let (list, _) = poll(&rows, &[]);
        assert_eq!((&list[0]["confirm_start"], &list[1]["confirm_start"]), (&json!(true), &json!(null)));
    }

    #[test]
    fn a_cancelling_task_produces_a_cancel_command_and_no_assignment() {
        let mut rows = Rows::default();
        assigned(&mut rows, 1, Status::Cancelling, 1);
        let (list, commands) = poll(&rows, &[(1, 1)]);
        assert_eq!(list, json!([]));
        assert_eq!(commands[0]["kind"], "cancel");
        assert_eq!(poll(&rows, &[]), (json!([]), json!([])));
    }

    #[test]
    fn a_revoke_command_includes_the_reason() {
        let mut rows = Rows::default();
        let mut task = rows.plain_task(1, Status::Ready);
        task.epoch = 2;
        task.timeline = vec![TimelineEvent { reason: "lease_lost".into(), ..Default::default() }, TimelineEvent::default()];
        rows.put_task(task_id(1), &task);
        let (_, commands) = poll(&rows, &[(1, 1)]);
        assert_eq!(commands[0]["reason"], "lease_lost");
    }

    #[test]
    fn a_lagging_node_does_not_revoke_attempts_it_has_not_seen() {
        let mut rows = Rows::default();
        let mut task = rows.plain_task(1, Status::Ready);
        task.epoch = 1;
        rows.put_task(task_id(1), &task);
        let (_, commands) = poll(&rows, &[(1, 2), (9, 1)]);
        assert_eq!(commands, json!([]), "neither an outdated row nor a missing row may cause a revoke");
    }

    #[test]
    fn a_poll_reports_a_drain_of_the_agent_or_its_node() {
        let mut rows = Rows::default();
        rows.put_agent("a", &AgentRow { node_id: "n".into(), ..AgentRow::default() });
        assert_eq!(poll(&rows, &[]).1, json!([]));
        let member = MemberRow { drain: DrainState::Draining as i32, ..MemberRow::default() };
        rows.put(Cf::Member, b"n".to_vec(), codec::row::encode(&member));
        assert_eq!(poll(&rows, &[]).1, json!([{"kind": "drain", "reason": "node"}]));
        rows.put_agent("a", &AgentRow { status: AgentStatus::Draining as i32, ..AgentRow::default() });
        assert_eq!(poll(&rows, &[]).1, json!([{"kind": "drain", "reason": "agent"}]));
    }

    #[test]
    fn commands_are_complete_when_assignments_reach_their_limit() {
        let mut rows = Rows::default();
        (1..=3).for_each(|number| assigned(&mut rows, number, Status::Assigned, 2));
        for limit in [0, 1] {
            let (list, commands) = poll_at_most(&rows, &[(3, 1)], limit);
            assert_eq!((list.as_array().map(Vec::len), &commands[0]["kind"]), (Some(limit), &json!("revoke")));
        }
    }

    #[test]
    fn a_poll_that_lists_a_finished_attempt_gets_a_revoke() {
        let mut rows = Rows::default();
        let ended = TaskRow { finished_by: "a".into(), finished_epoch: 1, epoch: 1, ..rows.plain_task(1, Status::Completed) };
        rows.put_task(task_id(1), &ended);
        assert_eq!(poll(&rows, &[(1, 1)]).1[0]["reason"], "completed");
    }

    #[test]
    fn an_overdrawn_budget_is_reported_to_the_holder() {
        let mut rows = Rows::default();
        let reservation = Some(Reservation { budgets: vec!["b1".into()], ..Reservation::default() }.into());
        let task = TaskRow { assigned_agent_id: "a".into(), epoch: 1, reservation, ..rows.plain_task(1, Status::Running) };
        rows.put_task(task_id(1), &task);
        let mut commands_after_spending = |spent| {
            let units = vec![BudgetUnit { name: "tokens".into(), limit: 10, spent, ..BudgetUnit::default() }];
            let key = key::shared(SharedKind::Budget, &key::tenant_scoped("default", "b1"));
            rows.put(Cf::Key, key, codec::row::encode(&BudgetRow { units, ..BudgetRow::default() }));
            poll(&rows, &[(1, 1)]).1
        };
        assert_eq!(commands_after_spending(10), json!([]));
        assert_eq!(commands_after_spending(11)[0]["reason"], "the budget b1 has no tokens left");
    }

    #[test]
    fn the_list_of_held_attempts_is_validated() {
        assert_eq!(held(format!("[[\"{}\", 4]]", task_id(1)).as_bytes()).expect("held"), Held::from([(task_id(1), 4)]));
        for bad in ["{}", "[[\"x\", 1]]", "[[1, 1]]", "["] {
            assert!(matches!(held(bad.as_bytes()), Err(QueryError::Query(_))), "{bad}");
        }
    }
}
