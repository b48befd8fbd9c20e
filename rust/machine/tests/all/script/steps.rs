//! Parses scenario commands for steps, sleeps, awaited child tasks and answers to budget questions.

use codec::TaskId;
use codec::command::*;
use codec::row::{StepRow, ValueKind};

use super::tasks::cost;
use super::{Scenario, Words};
use crate::common::{budgets, steps};

/// Parses `NAME` or `NAME@KEY`.
pub(super) fn step_id(name: &str) -> StepId {
    let (name, key) = name.split_once('@').unwrap_or((name, ""));
    StepId { name: name.into(), key: key.into(), ..StepId::default() }
}

fn amounts(words: &Words<'_>, option: &str) -> Vec<Amount> {
    budgets::amounts(words.options.get(option).copied().unwrap_or_default())
}

/// Parses a step record: `STEP [failed|begun|abandoned|sleep=MS] [result=] [round=] [cost=] [retry_after=]`.
fn record(words: &Words<'_>) -> StepRecord {
    let named = [StepState::Failed, StepState::Begun, StepState::Abandoned].into_iter().find(|state| words.flag(state.name()));
    StepRecord {
        id: Some(step_id(words.at(2))),
        state: named.or(words.number("sleep").map(|_| StepState::Sleeping)).unwrap_or(StepState::Completed) as i32,
        round: words.number("round").unwrap_or(0) as u32,
        result: words.options.get("result").copied().unwrap_or("1").into(),
        code: "boom".into(),
        message: String::new(),
        cost: cost(words),
        sleep_ms: words.number("sleep").unwrap_or(0),
        retry_after_ms: words.number("retry_after").unwrap_or(0),
        ..StepRecord::default()
    }
}

impl Scenario {
    pub(crate) fn step_command(&mut self, line: &str, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            "step" | "begin" | "call" | "call-graph" | "await" | "forget-steps" => self.holder_command(line),
            // `raise BUDGET [by=UNIT:AMOUNT,...] [question=]` answers a budget's question. Without `by=`, it declines.
            "raise" => Body::AnswerBudget(AnswerBudget {
                tenant: budgets::TENANT.into(),
                id: words.at(1).into(),
                question: words.number("question").unwrap_or(0),
                raise_by: amounts(words, "by"),
            }),
            // Syntax: `reset-budget ID [next=WALL_US]`. With `next`, it is a renewal.
            "reset-budget" => Body::ResetBudget(ResetBudget {
                tenant: budgets::TENANT.into(),
                id: words.at(1).into(),
                next_wall_us: words.number("next").unwrap_or(0),
                ..ResetBudget::default()
            }),
            // Syntax: `skip MS`
            "skip" => Body::SkipTime(SkipTime { skip_ms: words.at(1).parse().expect("milliseconds") }),
            _ => return None,
        })
    }

    /// Parses a command from a running task: `VERB TASK ... [epoch= agent= generation=] [read=KEY]`.
    fn holder_command(&mut self, line: &str) -> Body {
        let mut parts = line.split(';').map(Words::of);
        let words = parts.next().expect("a verb");
        let (task_id, epoch, agent_id) = self.claim(&words);
        let task = self.task(words.at(1));
        let own = self.cluster.row(task).and_then(|row| row.steps).unwrap_or_default().generation;
        let generation = words.number("generation").map_or(own, |generation| generation as u32);
        let read = words.options.get("read").map(|key| KeyRead { key: (*key).into(), revision: self.cluster.key_revision(key) });
        let reads = read.into_iter().collect();
        match words.at(0) {
            // Syntax: `step TASK`, followed by the arguments that `record` parses
            "step" => Body::RecordSteps(RecordSteps {
                task_id,
                epoch,
                agent_id,
                generation,
                steps: vec![record(&words)],
                reads,
                ..RecordSteps::default()
            }),
            // Syntax: `begin TASK STEP [quota=] [estimate=] [ceiling=] [enclosing=] [least= [siblings=] [spared=]] [round=]
            // [borrows]`
            "begin" => {
                let StepRecord { id, round, .. } = record(&words);
                let (quota, estimate) =
                    (words.options.get("quota").copied().unwrap_or_default().into(), amounts(&words, "estimate"));
                Body::BeginStep(BeginStep {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    id,
                    round,
                    quota,
                    estimate,
                    borrows: words.flag("borrows"),
                    ceiling: amounts(&words, "ceiling"),
                    enclosing: amounts(&words, "enclosing"),
                    share: words.options.contains_key("least").then(|| BudgetShare {
                        least: amounts(&words, "least"),
                        siblings: words.number("siblings").unwrap_or(0) as u32,
                        spared: amounts(&words, "spared"),
                    }),
                })
            }
            // Syntax: `call TASK`, followed by child tasks that each start with `;`. Each child's step is named after the child,
            // unless `step=` is given. With `after=`, the calls are recorded as journal entries.
            "call" => {
                let call = |child: Words<'_>| {
                    let name = child.options.get("step").copied().unwrap_or(child.at(0));
                    (step_id(name), TaskSpec { name: name.into(), ..self.spec(child.at(0), &child) })
                };
                let (steps, tasks) = parts.map(call).unzip();
                let entry = words.options.contains_key("after").then(|| super::journal::entry(&words, StepKind::Child));
                let entries = entry.map_or(Vec::new(), |entry| vec![entry; line.matches(';').count()]);
                Body::CallTasks(CallTasks {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    steps,
                    tasks,
                    reads,
                    entries,
                    ..CallTasks::default()
                })
            }
            // Syntax: `call-graph TASK GRAPH [step=] after=`, followed by members that each start with `;`.
            "call-graph" => {
                let name = words.options.get("step").copied().unwrap_or(words.at(2));
                let id = self.task(words.at(2)).to_vec();
                let parent = TaskSpec { id, task_type: "dag".into(), join: Some(Join::default()), ..TaskSpec::default() };
                let members = parts.map(|member| self.spec(member.at(0), &member)).collect();
                let (steps, entries) = (vec![step_id(name)], vec![super::journal::entry(&words, StepKind::Child)]);
                let tasks = vec![parent];
                Body::CallTasks(CallTasks {
                    task_id,
                    epoch,
                    agent_id,
                    generation,
                    steps,
                    tasks,
                    reads,
                    entries,
                    is_graph: true,
                    members,
                    only_continues: false,
                })
            }
            // Syntax: `await TASK [calls=] [ms=] [needs=] [ceiling=] [cost=] [seen=NUMBER]`
            "await" => Body::AwaitSteps(AwaitSteps {
                task_id,
                epoch,
                agent_id,
                calls_ended: words.number("calls").unwrap_or(0),
                until_cluster_us: words.number("ms").map_or(0, |ms| self.cluster.cluster_us + ms * 1_000),
                needs: amounts(&words, "needs"),
                ceiling: amounts(&words, "ceiling"),
                least_share: amounts(&words, "least"),
                cost: cost(&words),
                seen_number: words.number("seen").map(|number| number as u32),
                ..AwaitSteps::default()
            }),
            _ => Body::ForgetSteps(ForgetSteps {
                task_id,
                epoch,
                agent_id,
                generation,
                checkpoint: b"1".to_vec(),
                notes: Vec::new(),
            }),
        }
    }

    /// Handles `steps TASK`, which prints the task's steps and their cost, and `data TASK`, which prints its data.
    pub(crate) fn show_steps(&mut self, words: &Words<'_>) -> Option<String> {
        let task = matches!(words.at(0), "steps" | "data").then(|| self.task(words.at(1)))?;
        if words.at(0) == "data" {
            let data = codec::row::task_value(&self.cluster.rows, task, ValueKind::Payload).expect("memory can be read");
            return Some(String::from_utf8(data.unwrap_or_default()).expect("text"));
        }
        let rows: Vec<String> = steps::rows_of(&self.cluster, task).iter().map(|(_, step)| self.step_row(step)).collect();
        let steps = self.cluster.row(task).and_then(|row| row.steps).unwrap_or_default();
        let [spent, lost] = [steps.spent, steps.lost].map(|amounts| amounts.iter().map(|unit| unit.amount).sum::<u64>());
        let cost = if spent == 0 { String::new() } else { format!(" spent={spent} lost={lost}") };
        Some(format!("generation={} [{}]{cost}", steps.generation, rows.join(", ")))
    }

    pub(super) fn step_row(&self, step: &StepRow) -> String {
        let name = step.id.as_ref().map_or("", |id| &id.name);
        let child = TaskId::from_slice(&step.child_id).map_or(String::new(), |child| format!(" by {}", self.name(child)));
        let outcome = step.error.as_ref().map_or(String::from_utf8_lossy(&step.result), |error| (&error.code).into());
        format!("{name} {}{child} {outcome}", step.state().name()).trim_end().to_owned()
    }
}
