//! Formats outcomes, events and rows as the text that scenario files record.

use std::fmt::Write as _;

use codec::document::DocumentKind;
use codec::row::{
    self, AgentStatus, BudgetRow, Cf, DocumentRow, DrainState, Event, EventKind, QuotaRow, SharedKind, StateRead, Status,
    ValueKind,
};
use codec::{Outcome, Refusal, TaskId};

use super::{Scenario, Words};
use crate::common::budgets;

impl Scenario {
    /// Handles the commands that print state, such as `show TASK`, `show-agent NAME`, `show-node NAME` and `show-budget ID`.
    pub(crate) fn show(&mut self, words: &Words<'_>) -> Option<String> {
        match words.at(0) {
            "show" => {
                let task = self.task(words.at(1));
                Some(self.show_task(task))
            }
            // `devices TASK` prints the task's devices as a bit set. An agent's `gpus=` have the size 10.
            "devices" => {
                let task = self.task(words.at(1));
                Some(format!("{:b}", self.cluster.row(task).unwrap_or_default().devices))
            }
            // `answers TASK` prints the answers that the task's next attempt will receive.
            "answers" => {
                let key = row::key::value(self.task(words.at(1)), ValueKind::Answers, 0);
                let answers = self.cluster.rows.get(Cf::Value, &key).expect("memory can be read").unwrap_or_default();
                Some(String::from_utf8(answers).expect("text"))
            }
            // Syntax: `checkpoint TASK`
            "checkpoint" => {
                let task = self.task(words.at(1));
                Some(self.cluster.value(task, ValueKind::Checkpoint).unwrap_or("none".into()))
            }
            // `warnings TASK` prints the code and the first clause of each warning.
            "warnings" => {
                let key = row::key::value(self.task(words.at(1)), ValueKind::Warnings, 0);
                let stored = self.cluster.rows.get(Cf::Value, &key).expect("memory can be read");
                let row: row::WarningsRow = stored.map(|value| row::decode(&value).expect("a row")).unwrap_or_default();
                let begins = |one: &codec::command::Warning| {
                    format!("{}: {}", one.code, one.message.split([',', '.']).next().unwrap_or(""))
                };
                Some(format!("[{}]", row.warnings.iter().map(begins).collect::<Vec<_>>().join("; ")))
            }
            // `doubts TASK` prints the effects that the task may not call without a decision.
            "doubts" => {
                let task = self.task(words.at(1));
                let effects = self.cluster.row(task).unwrap_or_default().effects.unwrap_or_default();
                let dropped = effects.dropped.unwrap_or_default().effects;
                let mut set = effects.in_doubt;
                set.names.extend(dropped.names);
                set.has_all |= dropped.has_all;
                let names = set.names.iter().map(|one| match (&one.key, &one.digest) {
                    (_, Some(digest)) => format!("{} ({digest})", one.name),
                    (None, None) => format!("{} (any key)", one.name),
                    (Some(_), None) => one.name.clone(),
                });
                Some(if set.has_all { "all".into() } else { format!("[{}]", names.collect::<Vec<_>>().join(", ")) })
            }
            // `trust AGENT` prints how much trust the agent has lost through inaccurate bids, in basis points.
            "trust" => Some(format!("{} lost", self.cluster.machine.agent(words.at(1))?.row().bid_gap_bp)),
            "show-agent" => {
                let agent = self.cluster.machine.agent(words.at(1))?;
                let status = AgentStatus::try_from(agent.row().status).expect("a status");
                let held: Vec<String> = agent.held().map(|task| self.name(task)).collect();
                Some(format!("{status:?} used={:?} held={held:?} completed={}", agent.used(), agent.row().completed))
            }
            "show-node" => {
                let (_, row) = self.cluster.machine.members().find(|(node, _)| *node == words.at(1))?;
                let drain = DrainState::try_from(row.drain).expect("a state");
                let (role, state) = (row.role().name(), row.state().name());
                Some(format!("{drain:?} {state} {role} id={} replaces={:?} at={}", row.raft_id, row.replaces, row.address))
            }
            // `show-lock NAME` prints the lock's holders with their tokens, and then its waiters.
            "show-lock" => {
                let lock = self.cluster.lock(words.at(1));
                let holders = lock.holders.iter().map(|hold| {
                    let state = if hold.kept {
                        " kept"
                    } else if hold.carried {
                        " taken over"
                    } else {
                        ""
                    };
                    format!("{}:{}{state}", self.owner_name(hold.owner.as_ref()), hold.token)
                });
                let queue = lock.waiting.iter().map(|wait| self.owner_name(wait.owner.as_ref()));
                Some(format!("held by {:?}, wanted by {:?}", holders.collect::<Vec<_>>(), queue.collect::<Vec<_>>()))
            }
            // Syntax: `show-schedule NAME`
            "show-schedule" => {
                let key = row::key::document(DocumentKind::Schedule, "", words.at(1));
                let row: DocumentRow =
                    row::decode(&self.cluster.rows.get(Cf::Key, &key).expect("memory can be read")?).expect("a row");
                Some(format!("next={} last={} error={:?}", row.next_wall_us, row.last_wall_us, row.last_error))
            }
            "show-budget" => {
                let found = budgets::rows_of::<BudgetRow>(&self.cluster, SharedKind::Budget).remove(words.at(1));
                let Some(row) = found else { return Some("no row".into()) };
                let unit = row.units.first()?;
                let asks = row.question.map_or(String::new(), |question| format!(", asks for {}", question.missing));
                Some(format!("{} of {} {} reserved, {} spent{asks}", unit.reserved, unit.limit, unit.name, unit.spent))
            }
            // `show-limit TASK` prints the first unit of the task's `max_cost`.
            "show-limit" => {
                let key = row::key::value(self.task(words.at(1)), ValueKind::CostLimit, 0);
                let stored = self.cluster.rows.get(Cf::Value, &key).expect("memory can be read");
                let Some(stored) = stored else { return Some("no limit".into()) };
                let unit = row::decode::<BudgetRow>(&stored).expect("a row").units.remove(0);
                Some(format!("{} of {} {} reserved, {} spent", unit.reserved, unit.limit, unit.name, unit.spent))
            }
            "show-quota" => {
                let row: QuotaRow = budgets::rows_of(&self.cluster, SharedKind::Quota).remove(words.at(1))?;
                let now_us = self.cluster.cluster_us;
                let [closed, wake] =
                    [row.closed_until_cluster_us, row.wake_cluster_us].map(|us| us.saturating_sub(now_us) / 1_000);
                Some(format!("{} have it, closed for {closed} ms, looks again in {wake} ms", row.running))
            }
            // `past KEY REVISION` prints the key's value at that revision.
            "past" => {
                let revision = words.at(2).parse().expect("a revision");
                let row = machine::key_at(&self.cluster.rows, "default", words.at(1), revision).expect("readable");
                Some(
                    row.map_or("nothing".into(), |row| {
                        format!("{} version={}", String::from_utf8_lossy(&row.value), row.version)
                    }),
                )
            }
            _ => None,
        }
    }

    fn show_task(&self, task: TaskId) -> String {
        let Some(row) = self.cluster.row(task) else { return "no row".into() };
        let error = row.error.map_or(String::new(), |e| format!(" error={}", e.code));
        let status = Status::try_from(row.status).expect("a status").name();
        let counts = format!("failures={} retry_count={} lost={}", row.failures, row.retry_count, row.lost_agents.len());
        let ahead = if row.ahead_agent_id.is_empty() { String::new() } else { format!(" ahead={:?}", row.ahead_agent_id) };
        let agent = row.assigned_agent_id;
        let counts = if row.losses == 0 { counts } else { format!("{counts} in_a_row={}", row.losses) };
        let flag = |holds: bool, name: &str| if holds { format!(" {name}") } else { String::new() };
        let doubts = flag(row.confirm_start, "confirm_start") + &flag(row.suspect, "alone");
        let holding = row.holding.unwrap_or_default();
        let doubts = doubts + &flag(holding.claims, "keeps its claims") + &flag(holding.key, "keeps its key");
        let waits = if row.held_back == 0 { String::new() } else { format!(" waits for {}", row.held_back_by) };
        format!("{status} epoch={} attempts={} {counts} agent={agent:?}{ahead}{error}{waits}{doubts}", row.epoch, row.attempts)
    }

    /// Formats the conflict records that a command wrote.
    pub(crate) fn conflicts(&self, applied: &machine::Applied) -> String {
        let prefix = row::key::all_shared(row::SharedKind::Conflict);
        let mut out = String::new();
        for change in applied.changes.iter().filter(|c| c.cf == Cf::Key && c.key.starts_with(&prefix)) {
            let Some(value) = &change.value else { continue };
            let record: row::ConflictRow = row::decode(value).expect("a conflict");
            let party = |p: &row::ConflictParty| TaskId::from_slice(&p.task_id).map_or(p.name.clone(), |id| self.name(id));
            let parties: Vec<String> = record.parties.iter().map(party).collect();
            let winner = record.winner.checked_sub(1).map_or("nobody", |at| &parties[at as usize]);
            let state = if record.open { "open" } else { "settled" };
            let rule = record.rule.map_or("", |rule| rule.policy().name());
            let _ = writeln!(
                out,
                ">   {} conflict over {} by {rule}, {state}: {winner} of {parties:?}",
                record.kind().name(),
                record.subject
            );
            let _ = writeln!(out, ">     expected {}, found {}; {}", record.expected, record.found, record.why);
            record.undone.iter().for_each(|undone| {
                let _ = writeln!(out, ">     undone: {undone}");
            });
        }
        self.named(out)
    }

    /// Replaces task ids in the text with the tasks' names.
    pub(crate) fn named(&self, text: String) -> String {
        self.names.iter().fold(text, |text, (name, id)| text.replace(&id.to_string(), name))
    }

    pub(crate) fn outcome(&self, outcome: &Outcome) -> String {
        let mut text = match Refusal::try_from(outcome.refusal).expect("a refusal") {
            Refusal::None if outcome.replayed => "replayed".to_owned(),
            Refusal::None => "ok".to_owned(),
            refusal => format!("{refusal:?}"),
        };
        if !outcome.field.is_empty() {
            let _ = write!(text, " at {}", outcome.field);
        }
        if outcome.key_version > 0 {
            let _ = write!(text, " key_revision={} version={}", outcome.key_revision, outcome.key_version);
        }
        if let Some(lock) = &outcome.lock {
            if lock.token > 0 {
                let _ = write!(text, " token={} for {} ms", lock.token, lock.expires_in_ms);
            }
            if let Some(holder) = &lock.holder {
                let _ = write!(text, " held by {}", self.owner_name(holder.owner.as_ref()));
            }
            for link in &lock.circle {
                let _ = write!(text, " {} wants {},", self.owner_name(link.owner.as_ref()), link.wants);
            }
        }
        if let Some(step) = outcome.step.as_ref().filter(|step| step.held_back != 0) {
            let _ = write!(text, " waits for its {}, {} ms", step.held_back().name(), step.wait_ms);
        }
        if let Some(step) = outcome.step.as_ref().filter(|step| step.is_share) {
            let _ = write!(text, " gets a share of {}", step.reserved[0].amount);
        }
        for effect in outcome.step.iter().flat_map(|step| &step.kept) {
            let _ = write!(text, " kept {}: {}", effect.number, effect.id.as_ref().map_or("", |id| &id.name));
        }
        if !outcome.conflict.is_empty() {
            let _ = write!(text, " conflict={}", outcome.conflict);
        }
        if !outcome.value.is_empty() {
            let _ = write!(text, " value={}", String::from_utf8_lossy(&outcome.value));
        }
        if !outcome.results.is_empty() {
            let results: Vec<String> = outcome.results.iter().map(|result| self.outcome(result)).collect();
            let _ = write!(text, " {} [{}]", if outcome.succeeded { "then" } else { "else" }, results.join(", "));
        }
        if !outcome.detail.is_empty() {
            let detail = self.named(outcome.detail.clone());
            let _ = write!(text, ": {detail}");
        }
        if let Some(reason) = &outcome.reason {
            let _ = write!(text, ": {}({})", reason.code, reason.arguments.join(", "));
        }
        text
    }

    pub(crate) fn event(&self, event: &Event) -> String {
        let kind = EventKind::try_from(event.kind).expect("a kind");
        if let Some(hold) = &event.lock {
            let owner = self.owner_name(hold.owner.as_ref());
            return format!("lock {} {} {owner} token={}", String::from_utf8_lossy(&event.id), kind.name(), hold.token);
        }
        if kind.aggregate() != "task" {
            let id = String::from_utf8_lossy(&event.id).into_owned();
            let name = TaskId::parse(&id).map_or(id, |task| self.name(task));
            return format!("{} {name} {}", kind.aggregate(), kind.name());
        }
        let name = self.name(TaskId::from_slice(&event.id).expect("an id"));
        let agent = if event.agent_id.is_empty() { String::new() } else { format!(" agent={}", event.agent_id) };
        format!("{name} {} epoch={}{agent}", kind.name(), event.epoch)
    }
}
