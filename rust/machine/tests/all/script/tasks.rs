//! Parses scenario commands for tasks, graphs and attempts.

use codec::TaskId;
use codec::command::*;
use codec::row::{self, Cf};

use super::{Scenario, Words, conversations};
use crate::common::{budgets, spec};

pub(super) fn cost(words: &Words<'_>) -> Vec<Amount> {
    budgets::amounts(words.options.get("cost").copied().unwrap_or_default())
}

pub(super) fn replacement(words: &Words<'_>) -> Option<Replacement> {
    Some(Replacement { value: (*words.options.get("result")?).into(), generation: words.number("generation")? as u32 })
}

fn join_of(text: &str) -> Join {
    match text {
        "any" => Join { policy: JoinPolicy::Any as i32, count: 0 },
        join if join.starts_with("quorum:") => {
            Join { policy: JoinPolicy::Quorum as i32, count: join[7..].parse().expect("a number") }
        }
        _ => Join { policy: JoinPolicy::All as i32, count: 0 },
    }
}

impl Scenario {
    /// Parses the options `limit=KEY:MAX`, `rate=KEY:PER_MINUTE` and `gang=ID:SIZE`.
    pub(crate) fn start_rules(words: &Words<'_>) -> Option<Box<StartRules>> {
        let pair = |name: &str| {
            let (text, number) = words.options.get(name)?.split_once(':')?;
            Some((text.to_owned(), number.parse().expect("a number")))
        };
        let rules = StartRules {
            concurrency: pair("limit").map(|(key, max)| Concurrency { key, max }),
            rate_limit: pair("rate").map(|(key, per_minute)| RateLimit { key, per_minute }),
            gang: pair("gang").map(|(id, size)| Gang { id, size }),
        };
        (rules != StartRules::default()).then(|| rules.into())
    }

    /// Parses the options `reads=PATTERN,...`, `writes=PATTERN,...`, `budget=ID`, `quotas=ID,...` and `negotiate=MATTER
    /// [otherwise=fail]`. The conflict rule is either `policy=NAME` or `prefer=oldest|newest loser=wait|cancel|rollback`.
    pub(crate) fn sharing(words: &Words<'_>) -> Option<Box<Sharing>> {
        let list = |name: &str| words.list(name).into_iter().map(str::to_owned).collect();
        let rule = match (words.options.get("policy"), words.options.get("prefer")) {
            (Some(policy), _) => Some(format!("{policy:?}")),
            (_, Some(prefer)) => Some(format!(r#"{{"prefer":"{prefer}","loser":"{}"}}"#, words.options["loser"])),
            _ => None,
        };
        let sharing = Sharing {
            reads: list("reads"),
            writes: list("writes"),
            rule: rule.map(|json| serde_json::from_str::<codec::rule::Rule>(&json).expect("a rule").0),
            budget: words.options.get("budget").copied().unwrap_or_default().to_owned(),
            quotas: list("quotas"),
            max_cost: budgets::amounts(words.options.get("max_cost").copied().unwrap_or_default()),
            negotiate: Self::terms(words),
            protects_claims: words.options.get("protect").map(|value| *value == "true"),
        };
        (sharing != Sharing::default()).then(|| sharing.into())
    }

    pub(crate) fn deadline(&self, words: &Words<'_>) -> u64 {
        words.number("deadline_ms").map_or(0, |ms| self.cluster.wall_us + ms * 1_000)
    }

    pub(crate) fn terms(words: &Words<'_>) -> Option<Negotiate> {
        let matters = [Matter::Deadline, Matter::Capability, Matter::Writes];
        let matter = matters.into_iter().find(|matter| Some(&matter.name()) == words.options.get("negotiate"))?;
        let unwanted = if words.options.get("otherwise") == Some(&"fail") { Unwanted::Fail } else { Unwanted::Queue };
        Some(Negotiate { matter: matter as i32, round_ms: 1_000, unwanted: unwanted as i32 })
    }

    /// Builds the task for `submit NAME [OPTION...]`.
    ///
    /// The options are `after=A,B`, `on=fail|skip|run`, `attempts=`, `run_ms=`, `queue_ms=`, `total_ms=`, `wait_ms=`, `slots=`,
    /// `key=`, `body=`, `limit=KEY:MAX`, `gang=ID:SIZE`, `cost=UNIT:AMOUNT,...`, `priority=`, `deadline_ms=`, `predicted_ms=`,
    /// `reuse=`, `data=` and those of [`Scenario::sharing`].
    pub(crate) fn spec(&mut self, name: &str, words: &Words<'_>) -> TaskSpec {
        let task = self.task(name);
        let dependencies = words.list("after").into_iter().map(|d| self.task(d).to_vec()).collect();
        let not_before_wall_us = words.number("wait_ms").map_or(0, |ms| self.cluster.wall_us + ms * 1_000);
        let slots = Amount { name: "slots".into(), amount: words.number("slots").unwrap_or(1) };
        let gpu = words.number("gpu").map(|amount| Amount { name: "gpu".into(), amount });
        TaskSpec {
            name: name.into(),
            dependencies,
            not_before_wall_us,
            on_dependency_failure: match words.options.get("on") {
                Some(&"skip") => DependencyFailure::Skip as i32,
                Some(&"run") => DependencyFailure::Run as i32,
                _ => DependencyFailure::Fail as i32,
            },
            run_ms: words.number("run_ms").unwrap_or(0),
            queue_ms: words.number("queue_ms").unwrap_or(0),
            total_ms: words.number("total_ms").unwrap_or(0),
            optional: words.flag("optional"),
            plans: words.flag("plans"),
            releases_while_waiting: words.flag("releases"),
            resume_over_budget: words.flag("resumes"),
            reuse: words.options.get("reuse").copied().unwrap_or_default().into(),
            payload: words.options.get("data").map_or(spec(task).payload, |json| json.as_bytes().to_vec()),
            idempotent: words.flag("idempotent"),
            retry: words.number("attempts").map(|n| RetryPolicy {
                max_attempts: n as u32,
                backoff_ms: 200,
                factor_milli: 2_000,
                max_backoff_ms: 60_000,
                non_retryable: vec!["fatal".into()],
            }),
            requirements: Some(Requirements { resources: gpu.into_iter().chain([slots]).collect(), ..Requirements::default() }),
            start: Self::start_rules(words),
            cost_estimate: cost(words),
            sharing: Self::sharing(words),
            priority: words.number("priority").unwrap_or(0) as i32,
            deadline_wall_us: self.deadline(words),
            predicted_ms: words.number("predicted_ms").unwrap_or(0),
            ..spec(task)
        }
    }

    /// Parses `dag NAME join=all|any|quorum:N`, followed by child tasks that each start with `;`. For example: `dag d join=all ;
    /// a ; b after=a`.
    pub(crate) fn dag(&mut self, line: &str) -> Body {
        let mut parts = line.split(';');
        let words = Words::of(parts.next().unwrap_or_default());
        let parent = self.task(words.at(1));
        let join = join_of(words.options.get("join").copied().unwrap_or("all"));
        let sharing = Self::sharing(&words);
        let mut tasks = vec![TaskSpec { join: Some(join), name: words.at(1).into(), sharing, ..spec(parent) }];
        for part in parts {
            let words = Words::of(part);
            let child = self.spec(words.at(0), &words);
            tasks.push(TaskSpec { parent_id: parent.to_vec(), ..child });
        }
        Body::Submit(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks, ..Submit::default() })
    }

    /// Parses `expand TASK [join= epoch= key=]`, followed by child tasks that each start with `;`.
    pub(crate) fn expand(&mut self, line: &str) -> Body {
        let mut parts = line.split(';');
        let words = Words::of(parts.next().unwrap_or_default());
        let (task_id, epoch, agent_id) = self.claim(&words);
        let join = words.options.get("join").map(|join| join_of(join));
        let idempotency_key = words.options.get("key").map(|k| (*k).to_owned()).unwrap_or_default();
        let tasks = parts.map(|part| {
            let words = Words::of(part);
            self.spec(words.at(0), &words)
        });
        Body::Expand(Expand {
            tasks: tasks.collect(),
            task_id,
            epoch,
            agent_id,
            join,
            idempotency_key,
            body_hash: vec![1; 16],
            ..Expand::default()
        })
    }

    /// Returns the task id, epoch and agent for a command. The epoch and agent default to the task's current ones.
    pub(crate) fn claim(&mut self, words: &Words<'_>) -> (Vec<u8>, u32, String) {
        let task = self.task(words.at(1));
        let row = self.cluster.row(task).unwrap_or_default();
        let epoch = words.number("epoch").map_or(row.epoch, |e| e as u32);
        let agent = words.options.get("agent").map_or(row.assigned_agent_id, |a| (*a).to_owned());
        (task.to_vec(), epoch, agent)
    }

    /// Parses the commands that clients send for tasks.
    pub(crate) fn task_command(&mut self, line: &str, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            "submit" => {
                let spec = self.spec(words.at(1), words);
                let idempotency_key = words.options.get("key").map(|k| (*k).to_owned()).unwrap_or_default();
                let body_hash = words.options.get("body").map_or(vec![1; 16], |b| b.as_bytes().to_vec());
                let tenant = words.options.get("tenant").copied().unwrap_or("default").into();
                Body::Submit(Submit { tenant, idempotency_key, body_hash, tasks: vec![spec], turn: conversations::turn(words) })
            }
            "dag" => self.dag(line),
            "expand" => self.expand(line),
            // `plan TASK [join=] [read=] ; CHILD ...` completes a task that was submitted with the flag `plans`.
            "plan" => {
                let Body::Expand(Expand { task_id, epoch, agent_id, tasks, join, .. }) = self.expand(line) else {
                    unreachable!()
                };
                let complete = Some(Complete {
                    task_id,
                    epoch,
                    agent_id,
                    result: b"1".to_vec(),
                    reads: self.reads(words),
                    ..Complete::default()
                });
                Body::Plan(Plan { complete, tasks, join })
            }
            // `resolve TASK winner=TASK [loser=wait|cancel|rollback]` resolves the task's most recent conflict.
            "resolve" => {
                let (waits, winner) = (self.task(words.at(1)), self.task(words.options["winner"]));
                let (revision, position) = self.conflict_of(waits);
                let loser = match words.options.get("loser") {
                    Some(&"cancel") => Loser::Cancel,
                    Some(&"rollback") => Loser::Rollback,
                    _ => Loser::Wait,
                } as i32;
                Body::ResolveConflict(ResolveConflict {
                    tenant: "default".into(),
                    revision,
                    position,
                    winner: winner.to_vec(),
                    loser,
                    preview: None,
                })
            }
            // Syntax: `cancel TASK [kill] [grace_ms=]`
            "cancel" => {
                let task_id = self.task(words.at(1)).to_vec();
                Body::Cancel(Cancel { task_id, kill: words.flag("kill"), grace_ms: words.number("grace_ms").unwrap_or(30_000) })
            }
            // Syntax: `reschedule TASK [without=AGENT,...] [wait_ms=] [priority=]`
            "reschedule" => Body::Reschedule(Reschedule {
                task_id: self.task(words.at(1)).to_vec(),
                exclude_agents: words.list("without").into_iter().map(str::to_owned).collect(),
                priority: words.number("priority").map(|priority| priority as i32),
                not_before_wall_us: words.number("wait_ms").map(|ms| self.cluster.wall_us + ms * 1_000),
            }),
            // Syntax: `retry TASK [data=JSON] [limits=UNIT:LIMIT,...] [from=NUMBER [result=JSON generation=]]`
            "retry" => Body::Retry(Retry {
                task_id: self.task(words.at(1)).to_vec(),
                payload: words.options.get("data").map(|json| json.as_bytes().to_vec()),
                limits: budgets::amounts(words.options.get("limits").copied().unwrap_or_default()),
                from_step: words.number("from").unwrap_or(0) as u32,
                replacement: replacement(words),
                preview: None,
            }),
            "delete-task" => Body::DeleteTask(DeleteTask { task_id: self.task(words.at(1)).to_vec() }),
            // Syntax: `offer TASK deadline_ms=`
            "offer" => {
                let task_id = self.task(words.at(1)).to_vec();
                Body::OfferDeadline(OfferDeadline { task_id, deadline_wall_us: self.deadline(words) })
            }
            _ => return None,
        })
    }

    /// Returns the revision and position of the newest conflict that involves the task.
    pub(crate) fn conflict_of(&self, task: TaskId) -> (u64, u32) {
        let prefix = row::index::by_conflict_prefix(task);
        let mut keys = self.cluster.rows.family(Cf::Index).filter(|(key, _)| key.starts_with(&prefix));
        keys.next().and_then(|(key, _)| row::index::conflict_at_end(key)).unwrap_or_default()
    }

    /// Parses the option `read=KEY[:REVISION]`. The revision defaults to the key's current one.
    fn reads(&self, words: &Words<'_>) -> Vec<KeyRead> {
        let read = words.options.get("read").map(|read| match read.split_once(':') {
            Some((key, revision)) => KeyRead { key: key.into(), revision: revision.parse().expect("a revision") },
            None => KeyRead { key: (*read).into(), revision: self.cluster.key_revision(read) },
        });
        read.into_iter().collect()
    }

    /// Parses the commands with which an agent reports on an attempt.
    pub(crate) fn attempt_command(&mut self, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `start|complete|fail TASK [epoch= agent=] [code=] [final] [cost=] [retry_after=] [read=KEY[:REVISION]]`
            "start" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                Body::Start(Start { task_id, epoch, agent_id })
            }
            // Syntax: `progress TASK [at=BASIS_POINTS] [sequence=] [checkpoint=] [read=KEY[:REVISION]]`
            "progress" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                let progress_bp = Some(words.number("at").unwrap_or(5_000) as u32);
                let (sequence, checkpoint) = (words.number("sequence").unwrap_or(0), words.options.get("checkpoint"));
                let checkpoint = checkpoint.map(|json| json.as_bytes().to_vec());
                Body::Progress(Progress {
                    task_id,
                    epoch,
                    agent_id,
                    progress_bp,
                    checkpoint,
                    sequence,
                    reads: self.reads(words),
                    starts_in_ms: words.number("starts_in_ms"),
                    ..Progress::default()
                })
            }
            // `stopped TASK epoch= agent=` confirms that a revoked attempt has stopped.
            "stopped" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                Body::ConfirmStop(ConfirmStop { task_id, epoch, agent_id })
            }
            "complete" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                let (result, reads) = (words.options.get("result").copied().unwrap_or("1").into(), self.reads(words));
                let session = conversations::update(words);
                Body::Complete(Complete { task_id, epoch, agent_id, result, reads, cost: cost(words), quality_bp: None, session })
            }
            "fail" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                let code = words.options.get("code").copied().unwrap_or("boom").to_owned();
                let (retryable, retry_after_ms) = (!words.flag("final"), words.number("retry_after"));
                let (message, cost) = (String::new(), cost(words));
                let needs_new_plan = words.flag("bad_plan");
                let refuses_plan = needs_new_plan || words.flag("refused_plan");
                Body::Fail(Fail {
                    task_id,
                    epoch,
                    agent_id,
                    code,
                    message,
                    retryable,
                    retry_after_ms,
                    cost,
                    refuses_plan,
                    needs_new_plan,
                })
            }
            _ => return None,
        })
    }
}
