//! Chooses the next action of a history. It looks at the current state, so that most actions are accepted.

use std::cell::Cell;

use codec::TaskId;
use codec::document::DocumentKind;
use codec::row::{self, Cf, DocumentRow, Status, TaskRow};
use xxhash_rust::xxh3::xxh3_64;

use super::{AGENTS, KEY, Run, SITE, register};

/// A task gets at most one option of each group.
const FIELDS: [&[&str]; 9] = [
    &["on=run", "on=run", "on=skip"],
    &["wait_ms=1500", "priority=3"],
    &["run_ms=500", "run_ms=500", "total_ms=3000", "deadline_ms=3000", "queue_ms=2000"],
    &["limit=k:1"],
    &[
        "writes=x",
        "writes=x policy=priority",
        "writes=x policy=reject",
        "reads=x",
        "writes=x prefer=newest loser=rollback",
        "writes=x prefer=oldest loser=wait",
        "writes=x prefer=newest loser=cancel",
    ],
    &["idempotent"],
    &["optional"],
    &["releases", "releases", "negotiate=capability"],
    &["attempts=1"],
];

struct Generator<'a> {
    run: &'a Run,
    state: Cell<u64>,
    /// A prefix for the names of the action's new tasks.
    new: String,
}

/// Returns the lines of one action, or none if the chosen action has no suitable task.
pub(super) fn action(run: &Run, seed: u64) -> Vec<String> {
    let generator = Generator { run, state: seed.into(), new: format!("t{}", run.scenario.names.len()) };
    let lines = match generator.below(20) {
        0 | 2 if run.has_sessions => generator.session_action(),
        0..2 => generator.submission(),
        2..8 => generator.leader_action(),
        8..16 => generator.agent_action(),
        _ => generator.operator_action(),
    };
    lines.unwrap_or_default().lines().map(str::to_owned).collect()
}

pub(super) fn completion(run: &Run, id: TaskId) -> String {
    let (name, row) = (run.scenario.name(id), &run.observer.rows[&id]);
    let read = run.observer.attempts.get(&(id, row.epoch)).and_then(|attempt| attempt.own_read);
    let read = read.map_or(String::new(), |revision| format!(" read={KEY}:{revision}"));
    if row.plans && row.status() != Status::Cancelling {
        format!("plan {name}{read} ; {name}x{0} ; {name}y{0} after={name}x{0} on=run", row.epoch)
    } else if row.session().is_some() {
        format!("complete {name}{read} append={name}.{}", row.epoch)
    } else {
        format!("complete {name}{read}")
    }
}

impl Generator<'_> {
    fn below(&self, bound: usize) -> usize {
        self.state.set(xxh3_64(&self.state.get().to_le_bytes()));
        (self.state.get() % bound.max(1) as u64) as usize
    }

    fn one_of<'t>(&self, texts: &[&'t str]) -> &'t str {
        texts[self.below(texts.len())]
    }

    fn id(&self, suits: impl Fn(&TaskRow) -> bool) -> Option<TaskId> {
        let ids: Vec<_> = self.run.observer.rows.iter().filter(|(_, row)| suits(row)).map(|(id, _)| *id).collect();
        ids.get(self.below(ids.len())).copied()
    }

    fn task(&self, suits: impl Fn(&TaskRow) -> bool) -> Option<String> {
        self.id(suits).map(|id| self.run.scenario.name(id))
    }

    fn fields(&self) -> String {
        FIELDS.iter().filter(|_| self.below(4) == 0).map(|group| self.one_of(group)).collect::<Vec<_>>().join(" ")
    }

    fn children(&self, count: usize) -> String {
        let child = |at: usize| {
            let earlier: Vec<_> = (0..at).filter(|_| self.below(2) == 0).map(|other| format!("{}_{other}", self.new)).collect();
            let after = if earlier.is_empty() {
                String::new()
            } else {
                format!("after={} {}", earlier.join(","), self.one_of(&["", "on=run"]))
            };
            format!(" ; {}_{at} {after} {}", self.new, self.fields())
        };
        (0..count).map(child).collect()
    }

    fn submission(&self) -> Option<String> {
        let (new, fields) = (&self.new, self.fields());
        Some(match self.below(12) {
            0 => format!("submit {new} {fields}"),
            1 | 2 => format!("submit {new} after={} {fields}", self.task(|row| row.clone_of.is_empty())?),
            3 | 4 => format!(
                "submit {new} {} writes={SITE} prefer=newest loser=cancel",
                self.one_of(&["", "run_ms=500", "priority=3", "wait_ms=1500"])
            ),
            5..8 => format!(
                "dag {new} join={}{}",
                self.one_of(&["all", "all", "all", "any", "quorum:2"]),
                self.children(2 + self.below(3))
            ),
            8 => format!("dag {new} ; {new}p plans"),
            _ => {
                let stored = &self.run.scenario.cluster.rows.0[&(Cf::Key, row::key::document(DocumentKind::Schedule, "", "s"))];
                let DocumentRow { revision, next_wall_us: due, .. } = row::decode(stored).expect("a row");
                let overlap = self.one_of(&["queue", "queue", "skip", "cancel"]);
                format!("fire s {new} revision={revision} due={due} next={} overlap={overlap} {fields}", due + 1)
            }
        })
    }

    fn session_action(&self) -> Option<String> {
        let (session, busy) = (self.one_of(&["u", "u", "v"]), self.one_of(&["queue", "queue", "reject", "interrupt", "replace"]));
        if self.below(4) == 0 {
            return Some(format!("update-session {session} append={}", self.below(1_000)));
        }
        Some(format!("submit {} session={session} busy={busy} {}", self.new, self.fields()))
    }

    fn leader_action(&self) -> Option<String> {
        let agent = self.one_of(&AGENTS);
        Some(match self.below(24) {
            0 => format!("revoke {} preempted", self.task(|row| row.status().held())?),
            1 | 2 => format!("clone {} {agent}", self.task(|row| row.status() == Status::Running && row.idempotent)?),
            10 | 11 => {
                let task = self.task(|row| row.held_back() == row::HeldBack::Negotiation)?;
                format!("bid a {task} valid=1500\nbid b {task} cost=1\nbid c {task} refuse=no\nwait 1")
            }
            3 => format!("lose {agent}\n{}", register(agent)),
            4..9 => format!("wait {}", self.one_of(&["0", "300", "300", "700"])),
            9 => format!("ahead {} {agent}", self.task(|row| row.status() == Status::Ready && row.idempotent)?),
            _ => {
                let task = self.task(|row| row.status() == Status::Ready)?;
                format!("assign {task} {agent}\nstart {task}")
            }
        })
    }

    fn agent_action(&self) -> Option<String> {
        let Run { scenario, observer, script, .. } = self.run;
        let (&(id, epoch), attempt) = observer.attempts.iter().nth(self.below(observer.attempts.len()))?;
        let (task, new, value) = (scenario.name(id), &self.new, script.len());
        if attempt.revoked_at_us.is_some() {
            return (self.below(3) == 0).then(|| format!("stopped {task} epoch={epoch} agent={}", attempt.agent));
        }
        let fresh_read = (self.below(2) == 0).then(|| scenario.cluster.key_revision(KEY));
        let read = attempt.own_read.or(fresh_read).map_or(String::new(), |revision| format!("read={KEY}:{revision}"));
        Some(match self.below(16) {
            0..3 => format!("fail {task} final"),
            3 => format!("fail {task}"),
            4..7 => format!("progress {task} checkpoint={value} {read}"),
            7 => format!("record {task} ; s{value} completed result={value} after=0"),
            8 => format!("record {task} ; s{value} sleeping ms=600 after=0\nawait {task} ms=600"),
            9 if self.below(2) == 0 => format!("expand {task}{}", self.children(2)),
            9 => {
                let ended = observer.rows[&id].steps.as_ref().map_or(0, |steps| steps.calls_ended);
                format!("call {task} ; {new} {}\nawait {task} calls={}", self.fields(), ended + 1)
            }
            _ => completion(self.run, id),
        })
    }

    fn operator_action(&self) -> Option<String> {
        let live = || self.task(|row| !row.status().ended());
        Some(match self.below(16) {
            0 | 1 => format!("cancel {} {}", live()?, self.one_of(&["kill", "grace_ms=1000"])),
            2..5 => format!("reschedule {} {}", live()?, self.one_of(&["", "priority=5", "wait_ms=1500", "without=c"])),
            5..8 => format!("put {KEY} 1"),
            8 | 9 => format!("retry {} from=1", self.task(|row| row.status().ended() && row.steps.is_some())?),
            10 => format!("fork {} {} from={}", self.task(|row| row.steps.is_some())?, self.new, 1 + self.below(2)),
            11 => format!("retry {}", self.task(|row| row.status().ended())?),
            _ => format!("retry {}", self.task(|row| matches!(row.status(), Status::Failed | Status::Parked))?),
        })
    }
}
