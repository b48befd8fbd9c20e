//! Renders commands as JSON for `/cluster/raft-log`. The fields follow `codec::command`, and user JSON is copied verbatim.

use codec::command::{self, Body, ExpireReason, KeyCondition, LockOrder, LockPolicy, TaskSpec};
use codec::document::DocumentKind;

use super::json::{self, Object};
use super::lock;
use super::task::{
    amounts, dependency_failure, join_policy, labels, levels, negotiate, requirements, retry_policy, sharing, spending,
    start_rules,
};

/// Writes a command's fields as one object.
pub(super) fn write(out: &mut Vec<u8>, body: &Body) {
    let mut object = Object::new(out);
    match body {
        Body::OpenProposer(c) => object.text("node_id", &c.node_id),
        Body::Submit(c) => submit(&mut object, c),
        Body::Cancel(c) => cancel(&mut object, c),
        Body::Reschedule(c) => reschedule(&mut object, c),
        Body::Retry(c) => super::step::retry(&mut object, c),
        Body::RegisterAgent(c) => register(&mut object, c),
        Body::LeaveAgent(c) => object.text("agent_id", &c.agent_id),
        Body::ConfirmStop(c) => {
            object.id("task_id", &c.task_id);
            object.number("epoch", c.epoch.into());
            object.text("agent_id", &c.agent_id);
        }
        Body::ResetAgent(c) => object.text("agent_id", &c.agent_id),
        Body::DrainAgent(c) => drain_agent(&mut object, c),
        Body::Start(c) => attempt(&mut object, &c.task_id, c.epoch, &c.agent_id),
        Body::Progress(c) => progress(&mut object, c),
        Body::Complete(c) => complete(&mut object, c),
        Body::Fail(c) => fail(&mut object, c),
        Body::PutKey(c) => put_key(&mut object, c),
        Body::DeleteKey(c) => key(&mut object, &c.tenant, &c.key, c.condition.as_ref()),
        Body::DrainNode(c) => drain_node(&mut object, c),
        Body::Expand(c) => expand(&mut object, c),
        Body::Plan(c) => plan(&mut object, c),
        Body::Assign(c) => assign(&mut object, c),
        Body::Expire(c) => expire(&mut object, c),
        Body::Revoke(c) => revoke(&mut object, c),
        Body::Forecast(c) => forecast(&mut object, c),
        Body::Retention(c) => retention(&mut object, c),
        Body::HashCheck(c) => hash_check(&mut object, c),
        // Hide audit records here: they are for administrators only, but reading the log needs just the `read` scope.
        Body::Audit(_) | Body::ClockAdvance(_) => {}
        Body::AddMember(c) => add_member(&mut object, c),
        Body::RemoveMember(c) => object.text("node_id", &c.node_id),
        Body::ReplaceMember(c) => member(&mut object, &c.node_id, &c.address),
        Body::AdmitMember(c) => admit_member(&mut object, c),
        Body::SettleMember(c) => settle_member(&mut object, c),
        Body::FenceMember(c) => fence_member(&mut object, c),
        Body::SwapVoter(c) => swap_voter(&mut object, c),
        Body::PutDocument(c) => put_document(&mut object, c),
        Body::DeleteDocument(c) => document(&mut object, c.kind(), &c.tenant, &c.name, c.condition.as_ref()),
        Body::FireSchedule(c) => fire_schedule(&mut object, c),
        Body::GrantLease(c) => grant_lease(&mut object, c),
        Body::RenewLease(c) => named(&mut object, &c.tenant, &c.id),
        Body::RevokeLease(c) => named(&mut object, &c.tenant, &c.id),
        Body::AcquireLock(c) => acquire_lock(&mut object, c),
        Body::RenewLock(c) => held_lock(&mut object, &c.tenant, &c.name, c.token),
        Body::ReleaseLock(c) => held_lock(&mut object, &c.tenant, &c.name, c.token),
        Body::LeaveLock(c) => leave_lock(&mut object, c),
        Body::PutBudget(c) => put_budget(&mut object, c),
        Body::DeleteBudget(c) => named(&mut object, &c.tenant, &c.id),
        Body::PutQuota(c) => put_quota(&mut object, c),
        Body::DeleteQuota(c) => named(&mut object, &c.tenant, &c.id),
        Body::Spend(c) => spend(&mut object, c),
        Body::ResolveConflict(c) => resolve_conflict(&mut object, c),
        Body::Suspend(c) => suspend(&mut object, c),
        Body::GiveInput(c) => give_input(&mut object, c),
        Body::SendSignal(c) => send_signal(&mut object, c),
        Body::PlaceBids(c) => bids(&mut object, c),
        Body::OfferDeadline(c) => offer_deadline(&mut object, c),
        Body::Txn(c) => super::txn::write(&mut object, c),
        Body::RecordSteps(c) => super::step::record_steps(&mut object, c),
        Body::BeginStep(c) => super::step::begin_step(&mut object, c),
        Body::CallTasks(c) => super::step::call_tasks(&mut object, c),
        Body::AwaitSteps(c) => super::step::await_steps(&mut object, c),
        Body::ForgetSteps(c) => attempt(&mut object, &c.task_id, c.epoch, &c.agent_id),
        Body::CallMap(c) => {
            attempt(&mut object, &c.task_id, c.epoch, &c.agent_id);
            object.number("size", c.size.into());
            object.number("first", c.first.into());
        }
        Body::AdvanceMap(c) => object.id("task_id", &c.task_id),
        Body::AccountMemory(c) => {
            object.id("task_id", &c.task_id);
            object.number("epoch", c.epoch.into());
            object.text("decision", &format!("{:?}", c.decision()).to_lowercase());
        }
        Body::AnswerBudget(c) => answer_budget(&mut object, c),
        Body::ResetBudget(c) => {
            object.text("tenant", &c.tenant);
            object.text("id", &c.id);
        }
        Body::DeleteTask(c) => object.id("task_id", &c.task_id),
        Body::DeleteConversation(c) => named(&mut object, &c.tenant, &c.id),
        Body::UpdateConversation(c) => {
            named(&mut object, &c.tenant, &c.id);
            c.update.iter().for_each(|update| super::conversation::update(object.value("session"), update));
        }
        Body::SkipTime(c) => object.number("skip_ms", c.skip_ms),
        Body::BeginBlob(c) => super::blob::begin_blob(&mut object, c),
        Body::ReportBlob(c) => super::blob::report_blob(&mut object, c),
        Body::SignalTask(c) => super::people::signal_task(&mut object, c),
        Body::Fork(c) => super::step::fork(&mut object, c),
        Body::DeleteBlob(c) => named(&mut object, &c.tenant, &c.sha256),
        Body::RaiseVersion(c) => object.number("machine_version", c.machine_version.into()),
    }
    object.end();
}

fn cancel(object: &mut Object<'_>, c: &command::Cancel) {
    object.id("task_id", &c.task_id);
    object.text("mode", if c.kill { "kill" } else { "cooperative" });
    object.number("grace_ms", c.grace_ms);
}

fn drain_agent(object: &mut Object<'_>, c: &command::DrainAgent) {
    object.text("agent_id", &c.agent_id);
    object.boolean("drain", c.drain);
}

fn put_key(object: &mut Object<'_>, c: &command::PutKey) {
    key(object, &c.tenant, &c.key, c.condition.as_ref());
    object.raw("value", &c.value);
    object.text_or_null("lease", &c.lease);
}

fn drain_node(object: &mut Object<'_>, c: &command::DrainNode) {
    object.text("node_id", &c.node_id);
    object.boolean("drain", c.drain);
    object.number("deadline_ms", c.deadline_ms);
}

fn expand(object: &mut Object<'_>, c: &command::Expand) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.text_or_null("idempotency_key", &c.idempotency_key);
    json::array(object.value("tasks"), &c.tasks, task);
}

fn plan(object: &mut Object<'_>, c: &command::Plan) {
    if let Some(c) = &c.complete {
        complete(object, c);
    }
    json::array(object.value("tasks"), &c.tasks, task);
}

fn forecast(object: &mut Object<'_>, c: &command::Forecast) {
    json::array(object.value("tasks"), &c.tasks, |out, task| {
        let mut object = Object::new(out);
        object.id("task_id", &task.task_id);
        object.number("epoch", task.epoch.into());
        object.number("ends_in_ms", task.ends_in_ms);
        object.number("graph_ends_in_ms", task.graph_ends_in_ms);
        object.end();
    });
}

fn hash_check(object: &mut Object<'_>, c: &command::HashCheck) {
    object.number("index", c.index);
    object.text("hash", &hex(&c.hash));
    if c.verify != 0 {
        object.text("verify", &format!("{:016x}", c.verify));
    }
}

fn add_member(object: &mut Object<'_>, c: &command::AddMember) {
    member(object, &c.node_id, &c.address);
    object.text("role", c.role().name());
}

fn admit_member(object: &mut Object<'_>, c: &command::AdmitMember) {
    object.text("node_id", &c.node_id);
    object.text("raft_id", &format!("{:016x}", c.raft_id));
}

fn settle_member(object: &mut Object<'_>, c: &command::SettleMember) {
    object.text("node_id", &c.node_id);
    object.text("raft_id", &format!("{:016x}", c.raft_id));
    object.text("state", c.state().name());
    object.text("role", c.role().name());
}

fn fence_member(object: &mut Object<'_>, c: &command::FenceMember) {
    object.text("node_id", &c.node_id);
    object.text("reason", &c.reason);
}

fn swap_voter(object: &mut Object<'_>, c: &command::SwapVoter) {
    object.text("learner", &c.learner);
    object.text("voter", &c.voter);
}

fn put_document(object: &mut Object<'_>, c: &command::PutDocument) {
    document(object, c.kind(), &c.tenant, &c.name, c.condition.as_ref());
    if c.kind() != DocumentKind::Token {
        object.raw("value", &c.value);
    }
    object.time("next_at", c.next_wall_us);
}

fn fire_schedule(object: &mut Object<'_>, c: &command::FireSchedule) {
    object.text("schedule", &c.name);
    object.time("due_at", c.due_wall_us);
    object.time("next_at", c.next_wall_us);
    if let Some(c) = &c.submit {
        submit(object, c);
    }
}

fn grant_lease(object: &mut Object<'_>, c: &command::GrantLease) {
    named(object, &c.tenant, &c.id);
    object.number("ttl_ms", c.ttl_ms);
}

fn leave_lock(object: &mut Object<'_>, c: &command::LeaveLock) {
    object.text("tenant", &c.tenant);
    object.text("name", &c.name);
    object.number("asked", c.asked);
}

fn put_budget(object: &mut Object<'_>, c: &command::PutBudget) {
    named(object, &c.tenant, &c.id);
    amounts(object.value("limits"), &c.limits);
    object.text_or_null("parent", &c.parent);
    if !c.each.is_empty() {
        amounts(object.value("each"), &c.each);
    }
}

fn answer_budget(object: &mut Object<'_>, c: &command::AnswerBudget) {
    named(object, &c.tenant, &c.id);
    amounts(object.value("raise_by"), &c.raise_by);
}

fn put_quota(object: &mut Object<'_>, c: &command::PutQuota) {
    named(object, &c.tenant, &c.id);
    object.number("requests_per_minute", c.requests_per_minute);
    object.number("tokens_per_minute", c.tokens_per_minute);
    object.number("concurrency", c.concurrency);
}

fn spend(object: &mut Object<'_>, c: &command::Spend) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    amounts(object.value("cost"), &c.cost);
}

fn resolve_conflict(object: &mut Object<'_>, c: &command::ResolveConflict) {
    named(object, &c.tenant, &format!("{}-{}", c.revision, c.position));
    object.id("winner", &c.winner);
}

fn suspend(object: &mut Object<'_>, c: &command::Suspend) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.text("name", &c.name);
    object.text_or_null("prompt", &c.prompt);
    object.text_or_null("signal", &c.signal);
    object.raw_or_null("schema", Some(&c.schema).filter(|schema| !schema.is_empty()).map(Vec::as_slice));
    object.time("deadline", c.deadline_wall_us);
}

fn give_input(object: &mut Object<'_>, c: &command::GiveInput) {
    object.id("task_id", &c.task_id);
    object.number("epoch", c.epoch.into());
    object.raw("value", &c.value);
}

fn send_signal(object: &mut Object<'_>, c: &command::SendSignal) {
    object.text("tenant", &c.tenant);
    object.text("name", &c.name);
    object.raw("value", &c.value);
}

fn offer_deadline(object: &mut Object<'_>, c: &command::OfferDeadline) {
    object.id("task_id", &c.task_id);
    object.time("deadline", c.deadline_wall_us);
}

fn acquire_lock(object: &mut Object<'_>, c: &command::AcquireLock) {
    object.text("tenant", &c.tenant);
    object.text("name", &c.name);
    lock::owner(object, c.owner.as_ref());
    object.number("ttl_ms", c.ttl_ms);
    object.number("wait_ms", c.wait_ms);
    object.text("mode", lock::mode(c.shared));
    object.text("order", if c.order() == LockOrder::Priority { "priority" } else { "fifo" });
    object.signed("priority", c.priority);
    object.text("policy", if c.policy() == LockPolicy::Wound { "wound" } else { "wait" });
}

fn held_lock(object: &mut Object<'_>, tenant: &str, name: &str, token: u64) {
    object.text("tenant", tenant);
    object.text("name", name);
    object.number("token", token);
}

/// Writes which agent bid for which tasks. The amounts are omitted, because bidders must not see each other's bids.
fn bids(object: &mut Object<'_>, c: &command::PlaceBids) {
    object.text("agent_id", &c.agent_id);
    object.number("agent_epoch", c.agent_epoch);
    json::array(object.value("bids"), &c.bids, |out, bid| {
        let mut object = Object::new(out);
        object.id("task_id", &bid.task_id);
        object.number("round", bid.round.into());
        object.text_or_null("refuse", &bid.refusal);
        object.end();
    });
}

fn named(object: &mut Object<'_>, tenant: &str, id: &str) {
    object.text("tenant", tenant);
    object.text("id", id);
}

fn document(object: &mut Object<'_>, kind: DocumentKind, tenant: &str, name: &str, condition: Option<&KeyCondition>) {
    object.text("kind", kind.name());
    // Hide token names, because only administrators may list tokens.
    if kind != DocumentKind::Token {
        key(object, tenant, name, condition);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn member(object: &mut Object<'_>, node_id: &str, address: &str) {
    object.text("node_id", node_id);
    object.text_or_null("address", address);
}

pub(super) fn attempt(object: &mut Object<'_>, task_id: &[u8], epoch: u32, agent_id: &str) {
    object.id("task_id", task_id);
    object.number("epoch", epoch.into());
    object.text("agent_id", agent_id);
}

fn submit(object: &mut Object<'_>, c: &command::Submit) {
    object.text("tenant", &c.tenant);
    object.text_or_null("idempotency_key", &c.idempotency_key);
    json::array(object.value("tasks"), &c.tasks, task);
    if let Some(turn) = &c.turn {
        object.text("session", &turn.session);
        object.text("when_busy", turn.when_busy().name());
    }
}

pub(super) fn task(out: &mut Vec<u8>, spec: &TaskSpec) {
    let mut object = Object::new(out);
    object.id("id", &spec.id);
    object.text_or_null("name", &spec.name);
    object.id("parent_task_id", &spec.parent_id);
    object.text("task_type", &spec.task_type);
    object.raw("task_data", &spec.payload);
    object.signed("priority", spec.priority);
    requirements(object.value("requirements"), spec.requirements.as_ref());
    object.ids("dependencies", spec.dependencies.iter().map(Vec::as_slice));
    object.text("on_dependency_failure", dependency_failure(spec.on_dependency_failure()));
    object.boolean("optional", spec.optional);
    if !spec.reuse.is_empty() {
        object.text("reuse", &spec.reuse);
    }
    object.time("not_before", spec.not_before_wall_us);
    object.time("deadline", spec.deadline_wall_us);
    object.number("queue_ms", spec.queue_ms);
    object.number("run_ms", spec.run_ms);
    object.number("total_ms", spec.total_ms);
    match &spec.retry {
        None => object.null("retry"),
        Some(policy) => retry_policy(object.value("retry"), policy),
    }
    labels(object.value("labels"), &spec.labels);
    start_rules(&mut object, spec.start.as_deref());
    spending(&mut object, spec.sharing.as_deref(), &spec.cost_estimate);
    if let Some(sharing) = spec.sharing.as_ref().filter(|sharing| !sharing.max_cost.is_empty()) {
        amounts(object.value("max_cost"), &sharing.max_cost);
    }
    sharing(&mut object, spec.sharing.as_deref());
    if let Some(terms) = spec.sharing.as_deref().and_then(|sharing| sharing.negotiate.as_ref()) {
        negotiate(&mut object, terms);
    }
    if let Some(join) = &spec.join {
        object.text("join", join_policy(join.policy()));
    }
    object.end();
}

fn reschedule(object: &mut Object<'_>, c: &command::Reschedule) {
    object.id("task_id", &c.task_id);
    object.texts("exclude_agents", c.exclude_agents.iter().map(String::as_str));
    match c.priority {
        None => object.null("priority"),
        Some(priority) => object.signed("priority", priority),
    }
    object.time("not_before", c.not_before_wall_us.unwrap_or(0));
}

fn register(object: &mut Object<'_>, c: &command::RegisterAgent) {
    object.text("agent_id", &c.agent_id);
    object.text_or_null("node_id", &c.node_id);
    levels(object.value("capabilities"), &c.capabilities);
    amounts(object.value("resources"), &c.resources);
    labels(object.value("labels"), &c.labels);
    object.texts("task_types", c.task_types.iter().map(String::as_str));
    object.text_or_null("version", &c.version);
    object.text_or_null("via_node_id", &c.via_node_id);
    object.number("prefetch", c.prefetch.into());
    object.text_or_null("process", &hex(&c.process));
    object.text_or_null("request", &hex(&c.request));
}

fn progress(object: &mut Object<'_>, c: &command::Progress) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    match c.progress_bp {
        None => object.null("progress"),
        Some(progress_bp) => object.decimal("progress", progress_bp.into(), 4),
    }
    object.text_or_null("message", &c.message);
    object.raw_or_null("checkpoint", c.checkpoint.as_deref());
    object.number("log_lines", c.log.len() as u64);
    object.number("sequence", c.sequence);
}

fn complete(object: &mut Object<'_>, c: &command::Complete) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.raw("result", &c.result);
    amounts(object.value("cost"), &c.cost);
    if !c.reads.is_empty() {
        let mut reads = Object::new(object.value("read_revisions"));
        c.reads.iter().for_each(|read| reads.number(&read.key, read.revision));
        reads.end();
    }
    if let Some(update) = &c.session {
        super::conversation::update(object.value("session"), update);
    }
}

fn fail(object: &mut Object<'_>, c: &command::Fail) {
    attempt(object, &c.task_id, c.epoch, &c.agent_id);
    object.text("code", &c.code);
    object.text("message", &c.message);
    object.boolean("retryable", c.retryable);
    amounts(object.value("cost"), &c.cost);
}

fn key(object: &mut Object<'_>, tenant: &str, name: &str, condition: Option<&KeyCondition>) {
    object.text("tenant", tenant);
    object.text("key", name);
    match condition {
        None => object.null("condition"),
        Some(KeyCondition::Revision(revision)) => object.number("if_match", *revision),
        Some(KeyCondition::Absent(_)) => object.text("if_none_match", "*"),
    }
}

fn assign(object: &mut Object<'_>, c: &command::Assign) {
    json::array(object.value("items"), &c.items, |out, item| {
        let mut object = Object::new(out);
        attempt(&mut object, &item.task_id, item.epoch, &item.agent_id);
        object.number("agent_epoch", item.agent_epoch);
        if item.clone {
            object.boolean("clone", true);
        }
        json::array(object.value("terms"), &item.terms, |out, term| out.extend_from_slice(term.to_string().as_bytes()));
        object.end();
    });
    if !c.direct.is_empty() {
        json::array(object.value("direct"), &c.direct, |out, direct| {
            let mut object = Object::new(out);
            object.text("task_type", &direct.task_type);
            object.texts("agents", direct.agents.iter().map(|agent| &*agent.agent_id));
            object.end();
        });
    }
}

fn revoke(object: &mut Object<'_>, c: &command::Revoke) {
    json::array(object.value("items"), &c.items, |out, item| {
        let mut object = Object::new(out);
        attempt(&mut object, &item.task_id, item.epoch, &item.agent_id);
        object.text("reason", item.reason().name());
        object.end();
    });
}

fn expire(object: &mut Object<'_>, c: &command::Expire) {
    json::array(object.value("tasks"), &c.tasks, |out, task| {
        let mut object = Object::new(out);
        object.id("task_id", &task.task_id);
        object.number("epoch", task.epoch.into());
        object.text("reason", expire_reason(task.reason()));
        object.end();
    });
    json::array(object.value("agents"), &c.agents, |out, agent| {
        let mut object = Object::new(out);
        object.text("agent_id", &agent.agent_id);
        object.number("agent_epoch", agent.agent_epoch);
        object.end();
    });
    object.texts("drained_nodes", c.drained_nodes.iter().map(String::as_str));
    json::array(object.value("shared"), &c.shared, |out, item| {
        let mut object = Object::new(out);
        object.number("kind", item.kind.into());
        object.text("name", &String::from_utf8_lossy(&item.name));
        object.end();
    });
}

fn expire_reason(reason: ExpireReason) -> &'static str {
    match reason {
        ExpireReason::Delay => "delay",
        ExpireReason::Unclaimed => "unclaimed",
        ExpireReason::RunTimeout => "run_timeout",
        ExpireReason::Deadline => "deadline",
        ExpireReason::CancelGrace => "cancel_grace",
        ExpireReason::Input => "input",
        ExpireReason::Isolation => "isolation",
    }
}

fn retention(object: &mut Object<'_>, c: &command::Retention) {
    object.ids("task_ids", c.task_ids.iter().map(Vec::as_slice));
    object.number("idempotency_keys", c.idempotency_keys.len() as u64);
    object.number("sessions", c.conversations.len() as u64);
    object.number("events_below_revision", c.events_below_revision);
    object.number("events_max", c.events_max.into());
    object.texts("agent_ids", c.agent_ids.iter().map(String::as_str));
}
