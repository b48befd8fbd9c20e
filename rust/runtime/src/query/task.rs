//! Reads a single task: its API object, timeline, logs and status.

use codec::TaskId;
use codec::command::{Amount, DependencyFailure, JoinPolicy, Label, Negotiate, Requirements, Sharing, StartRules};
use codec::row::{self, Cf, EventKind, StateRead, Status, TaskRow, TimelineEvent, ValueKind};
use codec::rule::Rule;

use super::children::each_child;
use super::json::{self, Object};
use super::{Result, limits, result, task_payload, task_row, task_value};

/// Size at which the list of open questions is cut off when a single task is shown.
const QUESTIONS_BYTES_MAX: usize = 1 << 20;
const ITEM_QUESTIONS_BYTES_MAX: usize = 64 << 10;

/// A value up to this size is always embedded, because a link to it would not be much shorter.
const SMALL_VALUE_BYTES: u64 = 256;

/// Selects which of a task's values are included in its JSON object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// The payload, the result and the checkpoint. A DAG's result is collected from its leaves.
    Full,
    /// The payload and the task's own result. Used for list items.
    Item,
    /// Like `Item`, but large values are replaced by links.
    Addresses,
}

/// The optional parts to include when reading a task.
#[derive(Clone, Copy, Default)]
pub struct Include<'c> {
    pub children: bool,
    /// The `children_next_cursor` from the previous response.
    pub cursor: Option<&'c str>,
    pub events: bool,
}

/// Returns a task as a JSON object, optionally with its children and timeline, or `None` if it is unknown.
///
/// # Errors
/// Returns [`super::QueryError::Query`] for a cursor from a different query.
pub fn task(rows: &dyn StateRead, id: TaskId, include: Include<'_>) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut out = Vec::with_capacity(1024 + task.payload_bytes as usize + task.result_bytes as usize);
    let mut object = Object::new(&mut out);
    fields(&mut object, rows, id, &task, Detail::Full)?;
    if include.children
        && let Some(cursor) = children(object.value("children"), rows, id, include.cursor)?
    {
        object.text("children_next_cursor", &cursor);
    }
    if include.events {
        write_timeline(object.value("events"), rows, &task)?;
    }
    object.end();
    Ok(Some(out))
}

/// Writes an array of children. Returns a cursor if some children did not fit.
fn children(out: &mut Vec<u8>, rows: &dyn StateRead, parent: TaskId, cursor: Option<&str>) -> Result<Option<String>> {
    out.push(b'[');
    let (start, mut value_bytes) = (out.len(), 0);
    let next_cursor = each_child(rows, parent, cursor, |id, child| {
        if out.len() > start {
            out.push(b',');
        }
        let detail = if value_bytes < limits::PAGE_BYTES_MAX as u64 { Detail::Item } else { Detail::Addresses };
        value_bytes += child.payload_bytes + child.result_bytes;
        write(out, rows, id, &child, detail)?;
        Ok(out.len() - start < limits::FAMILY_BYTES_MAX)
    })?;
    out.push(b']');
    Ok(next_cursor)
}

/// Writes one task as a JSON object.
pub(super) fn write(out: &mut Vec<u8>, rows: &dyn StateRead, id: TaskId, task: &TaskRow, detail: Detail) -> Result<()> {
    let mut object = Object::new(out);
    let written = fields(&mut object, rows, id, task, detail);
    object.end();
    written
}

fn fields(object: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow, detail: Detail) -> Result<()> {
    object.id("id", &id.0);
    object.id("parent_task_id", &task.parent_id);
    object.text_or_null("name", &task.name);
    object.text("task_type", &task.task_type);
    if detail == Detail::Addresses && task.payload_bytes > SMALL_VALUE_BYTES {
        object.text("task_data_href", &format!("/api/v1/tasks/distributed/{id}"));
    } else {
        object.raw_or_null("task_data", task_payload(rows, id, task)?.as_deref());
    }
    object.text("status", task.status().name());
    object.text_or_null("assigned_agent_id", &task.assigned_agent_id);
    failed_on(object, task);
    awaited_by(object, rows, task)?;
    object.time("created_at", task.created_wall_us);
    object.time("started_at", task.started_wall_us);
    object.time("completed_at", task.completed_wall_us);
    object.ids("dependencies", task.dependencies.iter().map(Vec::as_slice));
    object.signed("priority", task.priority);
    object.number("retry_count", task.retry_count.into());
    object.number("epoch", task.epoch.into());
    object.number("revision", task.revision);
    object.number("attempts", task.attempts.into());
    for (name, other) in [("clone_id", &task.clone_id), ("clone_of", &task.clone_of), ("forked_from", &task.forked_from)] {
        if !other.is_empty() {
            object.id(name, other);
        }
    }
    super::reuse::hit_or_wait(object, task);
    super::conversation::session_of(object, task);
    if task.due_wall_us > 0 {
        object.time("due_at", task.due_wall_us);
    }
    if task.cancel_requested {
        object.boolean("cancel_requested", true);
    }
    if !task.ahead_agent_id.is_empty() {
        object.text("fetched_ahead_by", &task.ahead_agent_id);
    }
    policy_fields(object, task);
    if task.has_max_cost() {
        let limit = super::budget::find_budget(rows, &task.tenant, &row::BudgetId::of_task(id))?;
        amounts(object.value("max_cost"), &limit.limits());
    }
    object.text("tenant", &task.tenant);
    labels(object.value("labels"), &task.labels);
    let question_bytes_max = if detail == Detail::Full { QUESTIONS_BYTES_MAX } else { ITEM_QUESTIONS_BYTES_MAX };
    super::people::dialogue(object, rows, id, task, question_bytes_max)?;
    warnings(object, rows, id, task)?;
    super::step::summary(object, rows, task)?;
    result_fields(object, rows, id, task, detail)
}

pub(super) fn has_warning(rows: &dyn StateRead, id: TaskId, code: &str) -> Result<bool> {
    let Some(value) = task_value(rows, id, ValueKind::Warnings)? else { return Ok(false) };
    Ok(row::decode::<row::WarningsRow>(&value)?.warnings.iter().any(|warning| warning.code == code))
}

/// Writes the `warnings` field, if the task has any warnings.
pub(super) fn warnings(object: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<()> {
    let Some(value) = (if task.has_warnings { task_value(rows, id, ValueKind::Warnings)? } else { None }) else { return Ok(()) };
    json::array(object.value("warnings"), row::decode::<row::WarningsRow>(&value)?.warnings, |out, warning| {
        let mut out = Object::new(out);
        out.text("code", &warning.code);
        out.text("message", &warning.message);
        out.end();
    });
    Ok(())
}

/// Writes the options that the client set when it submitted the task.
fn policy_fields(object: &mut Object<'_>, task: &TaskRow) {
    requirements(object.value("requirements"), task.requirements.as_ref());
    object.text("on_dependency_failure", dependency_failure(task.on_dependency_failure()));
    object.boolean("optional", task.optional);
    object.time("not_before", task.not_before_wall_us);
    object.time("deadline", task.deadline_wall_us);
    let mut timeouts = Object::new(object.value("timeouts"));
    timeouts.number("queue_ms", task.queue_ms);
    timeouts.number("run_ms", task.run_ms);
    timeouts.number("total_ms", task.total_ms);
    timeouts.end();
    match &task.retry {
        None => object.null("retry"),
        Some(policy) => retry_policy(object.value("retry"), policy),
    }
    object.boolean("idempotent", task.idempotent);
    object.boolean("preemptible", task.preemptible);
    object.number("size_hint", task.size_hint);
    spending(object, task.sharing.as_deref(), &task.cost_estimate);
    start_rules(object, task.start.as_deref());
    if task.resume_over_budget {
        object.boolean("resume_over_budget", true);
    }
    if let Some(reuse) = task.own_reuse() {
        object.text("reuse", &reuse.version);
    }
    if task.releases_while_waiting {
        object.boolean("hold_while_waiting", false);
    }
    sharing(object, task.sharing.as_deref());
    object.number("expected_ms", task.expected_ms);
    if let Some(terms) = task.sharing.as_deref().and_then(|sharing| sharing.negotiate.as_ref()) {
        negotiate(object, terms);
    }
    object.texts("consumes", task.consumes.iter().map(String::as_str));
    object.texts("produces", task.produces.iter().map(String::as_str));
    match &task.join {
        None => object.null("join"),
        Some(join) => join_fields(object, join, task),
    }
}

/// Writes the task's cost estimate, budget and quotas.
pub(super) fn spending(object: &mut Object<'_>, sharing: Option<&Sharing>, cost_estimate: &[Amount]) {
    amounts(object.value("cost_estimate"), cost_estimate);
    let Some(sharing) = sharing else { return };
    object.text_or_null("budget", &sharing.budget);
    object.texts("quotas", sharing.quotas.iter().map(String::as_str));
}

/// Writes the task's concurrency limit, rate limit and gang. Each is omitted unless the client set it.
pub(super) fn start_rules(object: &mut Object<'_>, rules: Option<&StartRules>) {
    let Some(rules) = rules else { return };
    let mut write = |name: &str, text: (&str, &str), number: (&str, u32)| {
        let mut out = Object::new(object.value(name));
        out.text(text.0, text.1);
        out.number(number.0, number.1.into());
        out.end();
    };
    if let Some(rule) = &rules.concurrency {
        write("concurrency", ("key", &rule.key), ("max", rule.max));
    }
    if let Some(rule) = &rules.rate_limit {
        write("rate_limit", ("key", &rule.key), ("per_minute", rule.per_minute));
    }
    if let Some(gang) = &rules.gang {
        write("gang", ("id", &gang.id), ("size", gang.size));
    }
}

/// Writes the resources that the task reads and writes, and its conflict policy. Each is omitted unless the client set it.
pub(super) fn sharing(object: &mut Object<'_>, sharing: Option<&Sharing>) {
    let Some(sharing) = sharing else { return };
    for (name, patterns) in [("reads", &sharing.reads), ("writes", &sharing.writes)] {
        if !patterns.is_empty() {
            object.texts(name, patterns.iter().map(String::as_str));
        }
    }
    if let Some(rule) = sharing.rule.and_then(|rule| serde_json::to_vec(&Rule(rule)).ok()) {
        object.raw("conflict_policy", &rule);
    }
    if let Some(protects) = sharing.protects_claims {
        object.boolean("protect_claims", protects);
    }
}

pub(super) fn negotiate(object: &mut Object<'_>, terms: &Negotiate) {
    let mut out = Object::new(object.value("negotiate"));
    out.text("about", terms.matter().name());
    out.number("round_ms", terms.round_ms);
    out.text("otherwise", terms.unwanted().name());
    out.end();
}

fn join_fields(object: &mut Object<'_>, join: &codec::command::Join, task: &TaskRow) {
    let mut out = Object::new(object.value("join"));
    out.text("policy", join_policy(join.policy()));
    if join.policy() == JoinPolicy::Quorum {
        out.number("count", join.count.into());
    }
    out.number("children", task.children.into());
    out.number("completed", task.children_completed.into());
    out.number("ended", task.children_ended.into());
    out.end();
}

/// Writes the task's result, error, progress and cost.
fn result_fields(object: &mut Object<'_>, rows: &dyn StateRead, id: TaskId, task: &TaskRow, detail: Detail) -> Result<()> {
    match detail {
        Detail::Full => object.raw_or_null("result", result::of_task(rows, id, task)?.as_deref()),
        _ if task.status() != Status::Completed => object.null("result"),
        Detail::Addresses if task.result_bytes > SMALL_VALUE_BYTES => object.text("href", &result::href(id)),
        _ => object.raw_or_null("result", task.value(rows, id, ValueKind::Result)?.as_deref()),
    }
    match &task.error {
        None => object.null("error"),
        Some(error) => {
            let mut out = Object::new(object.value("error"));
            out.text("code", &error.code);
            out.text("message", &error.message);
            out.boolean("retryable", error.retryable);
            out.end();
        }
    }
    object.decimal("progress", progress_bp(rows, id, task)?, 4);
    object.text_or_null("progress_message", &task.progress_message);
    amounts(object.value("cost"), &task.cost);
    if detail == Detail::Full {
        let checkpoint = if task.has_checkpoint { task_value(rows, id, ValueKind::Checkpoint)? } else { None };
        object.raw_or_null("checkpoint", checkpoint.as_deref());
        object.texts("excluded_agents", task.excluded_agents.iter().map(String::as_str));
    }
    Ok(())
}

/// Returns the progress that the task has reported, or else the share of its children that are done.
fn progress_bp(rows: &dyn StateRead, id: TaskId, task: &TaskRow) -> Result<u64> {
    const WHOLE_BP: u64 = 10_000;
    let Some(join) = task.join.as_ref().filter(|_| !task.status().held()) else {
        let awaited = if task.progress_bp == 0 { super::map::ended_children(rows, id, task)? } else { None };
        return Ok(awaited.map_or(task.progress_bp.into(), |(ended, all)| WHOLE_BP * ended / all));
    };
    if task.status() == Status::Completed {
        return Ok(WHOLE_BP);
    }
    let (done, needed) = match join.policy() {
        JoinPolicy::All => (task.children_ended.saturating_sub(task.children_failed), task.children),
        JoinPolicy::Any => (task.children_completed, 1),
        JoinPolicy::Quorum => (task.children_completed, join.count),
    };
    Ok((WHOLE_BP * u64::from(done) / u64::from(needed.max(1))).min(WHOLE_BP))
}

/// Returns a task's status and epoch, or `None` if it is unknown.
pub fn task_status(rows: &dyn StateRead, id: TaskId) -> Result<Option<(row::Status, u32)>> {
    Ok(task_row(rows, id)?.map(|task| (task.status(), task.epoch)))
}

/// Returns whether the outcome of a request with this idempotency key is stored.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn has_idempotency_key(rows: &dyn StateRead, tenant: &str, key: &str) -> Result<bool> {
    let is_valid = tenant.len() <= machine::limits::NAME_BYTES_MAX;
    Ok(is_valid && rows.get(Cf::Idempotency, &row::key::tenant_scoped(tenant, key))?.is_some())
}

/// Returns a task's timeline as a JSON array, oldest first, or `None` if the task is unknown.
pub fn task_events(rows: &dyn StateRead, id: TaskId) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let mut out = Vec::new();
    write_timeline(&mut out, rows, &task)?;
    Ok(Some(out))
}

/// Returns the `submitted` event, which is derived from the task's columns, followed by the stored events.
fn timeline(task: &TaskRow) -> impl Iterator<Item = TimelineEvent> + '_ {
    let submitted = TimelineEvent {
        kind: EventKind::TaskSubmitted as i32,
        wall_us: task.created_wall_us,
        revision: task.submit_revision,
        ..TimelineEvent::default()
    };
    std::iter::once(submitted).chain(task.timeline.iter().cloned())
}

fn write_timeline(out: &mut Vec<u8>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    out.push(b'[');
    for (at, event) in timeline(task).enumerate() {
        out.extend((at > 0).then_some(b','));
        timeline_event(out, rows, &event)?;
    }
    out.push(b']');
    Ok(())
}

fn timeline_event(out: &mut Vec<u8>, rows: &dyn StateRead, event: &TimelineEvent) -> Result<()> {
    let mut object = Object::new(out);
    object.text("type", EventKind::try_from(event.kind).map_or("unknown", EventKind::name));
    object.time("at", event.wall_us);
    object.number("revision", event.revision);
    object.number("epoch", event.epoch.into());
    object.text_or_null("agent_id", &event.agent_id);
    object.text_or_null("reason", &event.reason);
    if event.kind() == EventKind::TaskReady && event.reason == "input" {
        super::people::answered_by(&mut object, rows, event.revision)?;
    }
    object.end();
    Ok(())
}

/// Returns the log of one attempt as NDJSON, or `None` if the task is unknown. Attempt 0 selects the latest attempt.
pub fn task_logs(rows: &dyn StateRead, id: TaskId, attempt: u32) -> Result<Option<Vec<u8>>> {
    let Some(task) = task_row(rows, id)? else { return Ok(None) };
    let attempt = if attempt == 0 { task.attempts } else { attempt };
    Ok(Some(rows.get(Cf::Value, &row::key::value(id, ValueKind::Log, attempt))?.unwrap_or_default()))
}

pub(super) fn labels(out: &mut Vec<u8>, labels: &[Label]) {
    let mut object = Object::new(out);
    for label in labels {
        object.text(&label.key, &label.value);
    }
    object.end();
}

/// Writes the task and the step that awaited this task. A task of a graph that has ended without completing has those of its
/// graph, because it can only run again with that graph.
fn awaited_by(object: &mut Object<'_>, rows: &dyn StateRead, task: &TaskRow) -> Result<()> {
    let is_unfinished = |task: &TaskRow| task.status().ended() && task.status() != row::Status::Completed;
    if let Some(step) = &task.call {
        let mut out = Object::new(object.value("awaited_by"));
        out.id("task_id", &task.parent_id);
        super::step::identity(&mut out, Some(step));
        out.end();
        return Ok(());
    }
    let Some(parent) = TaskId::from_slice(&task.parent_id).ok().filter(|_| is_unfinished(task)) else { return Ok(()) };
    let is_graph = |parent: &TaskRow| parent.join.is_some() && is_unfinished(parent) && parent.tenant == task.tenant;
    task_row(rows, parent)?.filter(is_graph).map_or(Ok(()), |graph| awaited_by(object, rows, &graph))
}

/// Writes the agent that reported the failure of the last attempt of a failed or parked task.
pub(super) fn failed_on(object: &mut Object<'_>, task: &TaskRow) {
    let has_failed = matches!(task.status(), row::Status::Failed | row::Status::Parked);
    // The end of an attempt raises the epoch once. A later attempt would have raised it again.
    let was_last_attempt = task.epoch <= task.finished_epoch + 1;
    if has_failed && was_last_attempt && !task.finished_by.is_empty() {
        object.text("failed_on", &task.finished_by);
    }
}

pub(super) fn amounts(out: &mut Vec<u8>, amounts: &[Amount]) {
    let mut object = Object::new(out);
    for amount in amounts {
        object.number(&amount.name, amount.amount);
    }
    object.end();
}

/// Writes capability levels, converting basis points to numbers from 0 to 1.
pub(super) fn levels(out: &mut Vec<u8>, levels: &[Amount]) {
    let mut object = Object::new(out);
    for level in levels {
        object.decimal(&level.name, level.amount, 4);
    }
    object.end();
}

pub(super) fn requirements(out: &mut Vec<u8>, requirements: Option<&Requirements>) {
    let none = Requirements::default();
    let requirements = requirements.unwrap_or(&none);
    let mut object = Object::new(out);
    let mut needs = Object::new(object.value("capabilities"));
    for need in &requirements.capabilities {
        let mut out = Object::new(needs.value(&need.dimension));
        out.decimal("min", need.min_bp.into(), 4);
        out.decimal("weight", need.weight_milli.into(), 3);
        out.end();
    }
    needs.end();
    amounts(object.value("resources"), &requirements.resources);
    labels(object.value("labels"), &requirements.labels);
    object.end();
}

pub(super) fn retry_policy(out: &mut Vec<u8>, policy: &codec::command::RetryPolicy) {
    let mut object = Object::new(out);
    object.number("max_attempts", policy.max_attempts.into());
    object.number("backoff_ms", policy.backoff_ms);
    object.decimal("factor", policy.factor_milli.into(), 3);
    object.number("max_backoff_ms", policy.max_backoff_ms);
    object.texts("non_retryable", policy.non_retryable.iter().map(String::as_str));
    object.end();
}

pub(super) fn dependency_failure(policy: DependencyFailure) -> &'static str {
    match policy {
        DependencyFailure::Fail => "fail",
        DependencyFailure::Skip => "skip",
        DependencyFailure::Run => "run",
    }
}

pub(super) fn join_policy(policy: JoinPolicy) -> &'static str {
    match policy {
        JoinPolicy::All => "all",
        JoinPolicy::Any => "any",
        JoinPolicy::Quorum => "quorum",
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Rows, parsed, task_id};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_task_shows_its_columns() {
        let mut rows = Rows::default();
        let mut row = rows.plain_task(1, Status::Running);
        row.assigned_agent_id = "a".to_owned();
        row.started_wall_us = 1_795_521_600_000_000;
        row.progress_bp = 2_500;
        row.requirements = Some(Requirements {
            capabilities: vec![codec::command::CapabilityNeed { dimension: "nlp".into(), min_bp: 7_000, weight_milli: 1_000 }],
            resources: vec![Amount { name: "slots".into(), amount: 1 }],
            labels: vec![Label { key: "region".into(), value: "eu".into() }],
        });
        rows.put_task(task_id(1), &row);
        rows.put_value(task_id(1), ValueKind::Payload, b"{\"kept\" : 1.0}");
        let text = task(&rows, task_id(1), Include::default()).expect("read").expect("known");
        assert!(String::from_utf8_lossy(&text).contains(r#""task_data":{"kept" : 1.0}"#), "the payload is verbatim");
        let object = parsed(&text);
        assert_eq!(object["status"], "running");
        assert_eq!(object["started_at"], "2026-11-24T12:00:00.000000Z");
        assert_eq!(object["completed_at"], json!(null));
        assert_eq!(object["parent_task_id"], json!(null));
        assert_eq!(object["progress"], json!(0.25));
        assert_eq!(object["requirements"]["capabilities"], json!({"nlp": {"min": 0.7, "weight": 1.0}}));
        assert_eq!(object["requirements"]["resources"], json!({"slots": 1}));
        assert!(object.get("children").is_none() && object.get("events").is_none());
    }

    #[test]
    fn children_and_events_are_included_on_request() {
        let mut rows = Rows::default();
        let mut parent = rows.plain_task(1, Status::Waiting);
        parent.join = Some(codec::command::Join::default());
        parent.timeline = vec![TimelineEvent { kind: EventKind::TaskWaiting as i32, revision: 1, ..Default::default() }];
        rows.put_task(task_id(1), &parent);
        rows.child(1, 2, "x", Status::Ready, &[]);
        let include = Include { children: true, events: true, cursor: None };
        let object = parsed(&task(&rows, task_id(1), include).expect("read").expect("known"));
        assert_eq!(object["children"][0]["name"], "x");
        assert_eq!(object["events"][0]["type"], "submitted");
        assert_eq!(object["events"][1]["type"], "waiting");
        assert_eq!(object["join"]["policy"], "all");
    }

    #[test]
    fn logs_default_to_the_latest_attempt() {
        let mut rows = Rows::default();
        let mut row = rows.plain_task(1, Status::Running);
        row.attempts = 2;
        rows.put_task(task_id(1), &row);
        rows.put(Cf::Value, row::key::value(task_id(1), ValueKind::Log, 1), b"one\n".to_vec());
        rows.put(Cf::Value, row::key::value(task_id(1), ValueKind::Log, 2), b"two\n".to_vec());
        assert_eq!(task_logs(&rows, task_id(1), 0).expect("read").as_deref(), Some(&b"two\n"[..]));
        assert_eq!(task_logs(&rows, task_id(1), 1).expect("read").as_deref(), Some(&b"one\n"[..]));
        assert_eq!(task_logs(&rows, task_id(1), 3).expect("read").as_deref(), Some(&b""[..]));
        assert_eq!(task_logs(&rows, task_id(9), 0).expect("read"), None);
    }
}
