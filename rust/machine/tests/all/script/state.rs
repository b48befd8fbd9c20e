//! Parses scenario commands for keys, locks, budgets, quotas, transactions, bids, questions and signals.

use codec::TaskId;
use codec::command::*;

use super::tasks::cost;
use super::{Scenario, Words};
use crate::common::budgets;

impl Scenario {
    /// Parses commands for keys, leases and transactions.
    pub(crate) fn key_command(&mut self, line: &str, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `put KEY VALUE [lease=ID] [if=REVISION | absent]` or `delete KEY`
            "put" => {
                let absent = words.flag("absent").then_some(KeyCondition::Absent(true));
                let condition = words.number("if").map(KeyCondition::Revision).or(absent);
                let (key, value) = (words.at(1).into(), words.at(2).as_bytes().to_vec());
                let lease = words.options.get("lease").copied().unwrap_or_default().into();
                Body::PutKey(PutKey { tenant: "default".into(), key, value, lease, condition })
            }
            // Syntax: `grant LEASE ms=`, `renew LEASE` or `end LEASE`
            "grant" => {
                let (id, ttl_ms) = (words.at(1).into(), words.number("ms").unwrap_or(1_000));
                Body::GrantLease(GrantLease { tenant: "default".into(), id, ttl_ms })
            }
            "renew" => Body::RenewLease(RenewLease { tenant: "default".into(), id: words.at(1).into() }),
            "end" => Body::RevokeLease(RevokeLease { tenant: "default".into(), id: words.at(1).into() }),
            "txn" => self.txn(line),
            "delete" => Body::DeleteKey(DeleteKey { tenant: "default".into(), key: words.at(1).into(), condition: None }),
            _ => return None,
        })
    }

    /// Parses commands for audit records, locks, budgets, quotas, bids, questions and signals.
    pub(crate) fn shared_command(&mut self, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `audit WHO ACTION`
            "audit" => Body::Audit(Audit { by: words.at(1).into(), action: words.at(2).into(), ..Audit::default() }),
            verb if verb.ends_with("lock") => self.lock(verb, words),
            "budget" | "drop-budget" | "quota" | "drop-quota" | "spend" => self.allowance(words),
            "bid" => self.bid(words),
            verb => return self.people(verb, words),
        })
    }

    /// Parses a lock owner: either a plain name, or `@TASK` for the task's current attempt.
    pub(crate) fn owner(&mut self, text: &str) -> LockOwner {
        let Some(name) = text.strip_prefix('@') else { return LockOwner { name: text.into(), ..LockOwner::default() } };
        let task = self.task(name);
        let epoch = self.cluster.row(task).unwrap_or_default().epoch;
        LockOwner { task_id: task.to_vec(), epoch, ..LockOwner::default() }
    }

    pub(crate) fn lock(&mut self, verb: &str, words: &Words<'_>) -> Body {
        let (tenant, name) = ("default".to_owned(), words.at(1).to_owned());
        let owner = self.owner(words.at(2));
        let row = self.cluster.lock(&name);
        let token = row.holders.iter().find(|hold| hold.owner.as_ref() == Some(&owner)).map_or(0, |hold| hold.token);
        let token = words.number("token").unwrap_or(token);
        match verb {
            // Syntax: `lock NAME OWNER [ttl=10000] [wait=] [shared] [wound] [priority=] [keep=waits|retries] [yields]`
            // `[gives_way] [inside=OWNER,...]`
            "lock" => Body::AcquireLock(AcquireLock {
                tenant,
                name,
                ttl_ms: words.number("ttl").unwrap_or(if owner.task_id.is_empty() { 10_000 } else { 0 }),
                owner: Some(owner),
                wait_ms: words.number("wait").unwrap_or(0),
                shared: words.flag("shared"),
                order: words.options.get("priority").map_or(LockOrder::Fifo, |_| LockOrder::Priority) as i32,
                priority: words.number("priority").unwrap_or(0) as i32,
                policy: if words.flag("wound") { LockPolicy::Wound } else { LockPolicy::Wait } as i32,
                keep: match words.options.get("keep") {
                    None => LockKeep::Attempt,
                    Some(&"retries") => LockKeep::Retries,
                    Some(_) => LockKeep::Waits,
                } as i32,
                yields: words.flag("yields"),
                gives_way: words.flag("gives_way"),
                enclosing_owners: words.list("inside").into_iter().map(str::to_owned).collect(),
            }),
            // Syntax: `renew-lock|unlock NAME OWNER [token=]`. The token defaults to the owner's current one.
            "renew-lock" => Body::RenewLock(RenewLock { tenant, name, token, owner: words.flag("named").then_some(owner) }),
            "unlock" => Body::ReleaseLock(ReleaseLock {
                tenant,
                name,
                token,
                owner: words.flag("named").then_some(owner),
                keep: words.flag("keep"),
            }),
            // `leave-lock NAME OWNER` simulates a disconnect of the client that last requested the lock for this owner.
            _ => {
                let held = row.holders.iter().map(|hold| (&hold.owner, hold.asked));
                let all = held.chain(row.waiting.iter().map(|wait| (&wait.owner, wait.asked)));
                let asked = all.filter(|(of, _)| of.as_ref() == Some(&owner)).map(|(_, asked)| asked).next();
                Body::LeaveLock(LeaveLock { tenant, name, asked: asked.unwrap_or(0) })
            }
        }
    }

    pub(crate) fn owner_name(&self, owner: Option<&LockOwner>) -> String {
        let owner = owner.cloned().unwrap_or_default();
        TaskId::from_slice(&owner.task_id).map_or(owner.name, |task| format!("@{}", self.name(task)))
    }

    /// Parses `budget ID UNIT:LIMIT,... [parent=] [asks] [each=] [period=]`, `drop-budget ID`, `quota ID [rpm= tpm= at_once=]`, `drop-quota ID` and
    /// `spend TASK cost=`.
    pub(crate) fn allowance(&mut self, words: &Words<'_>) -> Body {
        let (tenant, id) = (budgets::TENANT.to_owned(), words.at(1).to_owned());
        match words.at(0) {
            "budget" => {
                let budget = budgets::budget(&id, words.at(2), words.options.get("parent").copied().unwrap_or_default());
                let each = budgets::amounts(words.options.get("each").copied().unwrap_or_default());
                let renewal =
                    words.options.get("period").map(|period| Renewal { period: (*period).into(), ..Renewal::default() });
                Body::PutBudget(PutBudget { asks: words.flag("asks"), split: words.flag("split"), each, renewal, ..budget })
            }
            "drop-budget" => Body::DeleteBudget(DeleteBudget { tenant, id, condition: None }),
            "quota" => Body::PutQuota(PutQuota {
                tenant,
                id,
                requests_per_minute: words.number("rpm").unwrap_or(0),
                tokens_per_minute: words.number("tpm").unwrap_or(0),
                concurrency: words.number("at_once").unwrap_or(0),
                condition: None,
            }),
            "drop-quota" => Body::DeleteQuota(DeleteQuota { tenant, id, condition: None }),
            _ => {
                let (task_id, epoch, agent_id) = self.claim(words);
                Body::Spend(Spend { task_id, epoch, agent_id, cost: cost(words), ..Spend::default() })
            }
        }
    }

    /// Parses `txn [key=] [tenant=BYTES] [if SUBJECT FIELD OP VALUE]`, followed by operations that each start with `;`.
    ///
    /// An operation is an ordinary command or `get KEY`. Operations after `else` run if the condition is false, as in `txn if k
    /// version gt 1 ; delete k ; else ; put k 1`. The subject is a key, a task (`NAME?`), a lock (`lock/NAME`) or a budget
    /// (`budget/ID`).
    pub(crate) fn txn(&mut self, line: &str) -> Body {
        let mut parts = line.split(';').map(str::trim);
        let words = Words::of(parts.next().unwrap_or_default());
        let tenant = words.number("tenant").map_or("default".into(), |bytes| "t".repeat(bytes as usize));
        let idempotency_key = words.options.get("key").map(|key| (*key).to_owned()).unwrap_or_default();
        let mut txn = Txn { tenant, idempotency_key, body_hash: vec![1; 16], ..Txn::default() };
        for condition in words.plain[1..].as_chunks::<5>().0 {
            let subject = match (condition[1].strip_suffix('?'), condition[1].split_once('/')) {
                (Some(task), _) => TxnSubject::Task(self.task(task).to_vec()),
                (_, Some(("lock", name))) => TxnSubject::Lock(name.into()),
                (_, Some(("budget", id))) => TxnSubject::Budget(id.into()),
                _ => TxnSubject::Key(condition[1].into()),
            };
            let all = [Comparison::Equal, Comparison::NotEqual, Comparison::Less, Comparison::Greater];
            let comparison = all.into_iter().find(|c| c.name() == condition[3]).expect("a comparison") as i32;
            let (field, value) = (condition[2].into(), condition[4].into());
            txn.conditions.push(TxnCondition { subject: Some(subject), field, comparison, value });
        }
        let mut otherwise = false;
        for part in parts {
            if part == "else" {
                otherwise = true;
                continue;
            }
            let step = match part.strip_prefix("get ") {
                Some(key) => TxnStep::Get(GetKey { tenant: "default".into(), key: key.into() }),
                None => match self.line(part) {
                    Body::PutKey(c) => TxnStep::Put(c),
                    Body::DeleteKey(c) => TxnStep::Delete(c),
                    Body::Submit(c) => TxnStep::Submit(c),
                    Body::Cancel(c) => TxnStep::Cancel(c),
                    Body::Complete(c) => TxnStep::Complete(c),
                    Body::AcquireLock(c) => TxnStep::Acquire(c),
                    Body::ReleaseLock(c) => TxnStep::Release(c),
                    Body::Spend(c) => TxnStep::Reserve(c),
                    other => panic!("{} cannot be used in a transaction", other.name()),
                },
            };
            if otherwise { &mut txn.otherwise } else { &mut txn.then }.push(TxnOperation { step: Some(step) });
        }
        Body::Txn(txn)
    }

    /// Parses `bid AGENT TASK [cost= start= p90= valid= round=] [refuse=WHY]`. The round defaults to 1.
    pub(crate) fn bid(&mut self, words: &Words<'_>) -> Body {
        let (agent_id, task) = (words.at(1).to_owned(), self.task(words.at(2)));
        let bid = Bid {
            task_id: task.to_vec(),
            round: words.number("round").unwrap_or(1) as u32,
            cost: words.number("cost").unwrap_or(0),
            start_ms: words.number("start").unwrap_or(0),
            p90_ms: words.number("p90").unwrap_or(100),
            valid_ms: words.number("valid").unwrap_or(60_000),
            refusal: words.options.get("refuse").map(|why| (*why).to_owned()).unwrap_or_default(),
            cost_nanos: 0,
        };
        let agent_epoch = self.cluster.machine.agent(&agent_id).map_or(0, |a| a.row().agent_epoch);
        Body::PlaceBids(PlaceBids { agent_id, agent_epoch, bids: vec![bid] })
    }

    /// Parses commands for questions, answers and signals.
    pub(crate) fn people(&mut self, verb: &str, words: &Words<'_>) -> Option<Body> {
        Some(match verb {
            // Syntax: `ask TASK [name=] [signal=] [deadline_ms=] [otherwise=JSON] [cost=] [epoch= agent=]`. With `signal=`, the
            // task waits for that signal instead of asking a question.
            "ask" => {
                let (task_id, epoch, agent_id) = self.claim(words);
                let text = |key: &str| words.options.get(key).map(|text| (*text).to_owned()).unwrap_or_default();
                Body::Suspend(Suspend {
                    task_id,
                    epoch,
                    agent_id,
                    name: text("name"),
                    prompt: if text("signal").is_empty() { "Go on?".into() } else { String::new() },
                    signal: text("signal"),
                    deadline_wall_us: self.deadline(words),
                    otherwise: words.options.get("otherwise").map(|json| json.as_bytes().to_vec()),
                    checkpoint: Some(b"7".to_vec()),
                    cost: cost(words),
                    ..Suspend::default()
                })
            }
            // Syntax: `input TASK JSON [epoch=]` or `signal NAME JSON`
            "input" => {
                let (task_id, epoch, _) = self.claim(words);
                Body::GiveInput(GiveInput { task_id, epoch, value: words.at(2).into(), ..GiveInput::default() })
            }
            "signal" => {
                Body::SendSignal(SendSignal { tenant: "default".into(), name: words.at(1).into(), value: words.at(2).into() })
            }
            _ => return None,
        })
    }
}
