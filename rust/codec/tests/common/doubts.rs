//! Samples for effects in doubt, rejection codes and other additions of machine version 12.

use codec::command::*;
use codec::frame::FrameKind;
use codec::row::*;
use codec::{Outcome, Refusal};

use super::commands::entry;
use super::sample::*;

pub fn samples() -> Vec<Sample> {
    let effect = |name, key| EffectName { name: text(name), key, ..EffectName::default() };
    let names = vec![effect("pay", Some(text(""))), effect("send", None)];
    let effects = UnlistedEffects {
        started: EffectSet { names, has_all: false },
        in_doubt: EffectSet { names: Vec::new(), has_all: true },
        ..UnlistedEffects::default()
    };
    let call = CallTasks { entries: vec![Entry { may_repeat: true, ..Entry::default() }], ..CallTasks::default() };
    let tokens = |amount| vec![Amount { name: text("tokens"), amount }];
    let begin =
        BeginStep { share: Some(BudgetShare { least: tokens(1), siblings: 2, spared: tokens(3) }), ..BeginStep::default() };
    let wait = AwaitSteps { least_share: tokens(1), ..AwaitSteps::default() };
    let steps = Steps { least_share: tokens(1), ..Steps::default() };
    let step = codec::outcome::StepOutcome { is_share: true, ..Default::default() };
    let resume = PutDocument { paused: Some(false), ..PutDocument::default() };
    let extra = FireSchedule { is_extra: true, ..FireSchedule::default() };
    let retry = Some(RetryPolicy { max_attempts: 1, ..RetryPolicy::default() });
    let defaults = vec![TypeDefaults { task_type: text("summarize"), retry, run_ms: 2 }];
    let register = RegisterAgent { defaults: defaults.clone(), ..RegisterAgent::default() };
    let submit = Submit { tasks: vec![TaskSpec { has_retry: true, ..TaskSpec::default() }], ..Submit::default() };
    let defaulted = TaskRow { has_retry: true, has_agent_retry: true, has_agent_run_ms: true, ..TaskRow::default() };
    let audit = Audit { person: text("dana@example.org"), commands: Some(0), ..Audit::default() };
    let audited = AuditRow { person: text("dana@example.org"), outcome: AuditOutcome::Rejected as i32, ..AuditRow::default() };
    vec![
        frame_sample("command_audit_person", FrameKind::EntryPayload, entry(Body::Audit(audit))),
        row_sample("audit_person", audited),
        frame_sample("command_register_defaults", FrameKind::EntryPayload, entry(Body::RegisterAgent(register))),
        frame_sample("command_submit_has_retry", FrameKind::EntryPayload, entry(Body::Submit(submit))),
        row_sample("agent_defaults", AgentRow { defaults, ..AgentRow::default() }),
        row_sample("task_defaults", defaulted),
        frame_sample("command_put_document_paused", FrameKind::EntryPayload, entry(Body::PutDocument(resume))),
        frame_sample("command_fire_schedule_extra", FrameKind::EntryPayload, entry(Body::FireSchedule(extra))),
        row_sample("document_paused", DocumentRow { paused: true, ..DocumentRow::default() }),
        row_sample("task_due_time", TaskRow { checkpoint_bytes: 1, due_wall_us: 2, ..TaskRow::default() }),
        frame_sample("command_begin_step_share", FrameKind::EntryPayload, entry(Body::BeginStep(begin))),
        frame_sample("command_await_steps_share", FrameKind::EntryPayload, entry(Body::AwaitSteps(wait))),
        row_sample("task_least_share", TaskRow { steps: Some(steps.into()), ..TaskRow::default() }),
        row_sample("outcome_share", Outcome { step: Some(step.into()), ..Outcome::default() }),
        row_sample("task_effects", TaskRow { idle_search_cluster_us: 1, effects: Some(effects.into()), ..TaskRow::default() }),
        row_sample("outcome_reason", Outcome::refused_for(Refusal::Invalid, "/name", "a_code", &[&1, &"two"])),
        frame_sample("command_call_tasks_may_repeat", FrameKind::EntryPayload, entry(Body::CallTasks(call))),
    ]
}
