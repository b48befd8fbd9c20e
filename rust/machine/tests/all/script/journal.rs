//! Parses scenario commands for journal entries, questions, signals to one task, and forks.

use codec::command::*;
use codec::row::{self, Cf, StateRead, StepRow, ValueKind, WarningsRow, key};

use super::steps::step_id;
use super::{Scenario, Words};
use crate::common::steps;

const STATES: [StepState; 9] = {
    use StepState::*;
    [Completed, Failed, Begun, Sleeping, Open, Asked, Cancel, Reopen, ReopenAtRetry]
};
const KINDS: [StepKind; 6] =
    [StepKind::Step, StepKind::Effect, StepKind::Sleep, StepKind::Child, StepKind::Question, StepKind::Signal];

fn number(words: &Words<'_>, key: &str) -> Option<u32> {
    words.number(key).map(|number| number as u32)
}

/// Builds a journal entry from the options `[kind=] [after=] [parent=] [matched] [may_repeat] [kept=NAME:DIGEST,...]`.
pub(super) fn entry(words: &Words<'_>, usual_kind: StepKind) -> Entry {
    let named = words.options.get("kind").map(|name| KINDS.into_iter().find(|kind| kind.name() == *name).expect("a kind"));
    let parent = words.options.get("parent").map(|name| step_id(name));
    Entry {
        kind: named.unwrap_or(usual_kind) as i32,
        called_after: number(words, "after"),
        parent,
        notes: if words.flag("matched") { br#"{"matched":true}"#.into() } else { Vec::new() },
        may_repeat: words.flag("may_repeat"),
        effects_in_doubt: words.options.get("kept").map_or_else(Vec::new, |list| list.split(',').map(effect_in_doubt).collect()),
    }
}

fn effect_in_doubt(text: &str) -> codec::command::EffectInDoubt {
    let (name, digest) = text.split_once(':').expect("a name and a digest");
    codec::command::EffectInDoubt { name: name.into(), digest: digest.into() }
}

impl Scenario {
    /// Parses one record: `NAME STATUS [result=] [ms=] [signal=] [deadline_ms=] [otherwise=] [seen=] [advances] [with_child]`.
    /// The options of [`entry`] are accepted too.
    fn journal_record(&self, words: &Words<'_>) -> StepRecord {
        let state = STATES.into_iter().find(|state| state.name() == words.at(1)).expect("a status");
        let text = |key: &str| words.options.get(key).copied().unwrap_or_default();
        let usual_kind = match state {
            StepState::Completed | StepState::Failed | StepState::Open => StepKind::Step,
            StepState::Begun => StepKind::Effect,
            StepState::Sleeping => StepKind::Sleep,
            StepState::Asked if text("signal").is_empty() => StepKind::Question,
            StepState::Asked => StepKind::Signal,
            _ => StepKind::Unspecified,
        };
        let question = (state == StepState::Asked).then(|| Ask {
            prompt: "Go on?".into(),
            signal: text("signal").into(),
            deadline_wall_us: self.deadline(words),
            otherwise: words.options.get("otherwise").map(|json| json.as_bytes().to_vec()),
            ..Ask::default()
        });
        StepRecord {
            id: Some(step_id(words.at(0))),
            state: state as i32,
            result: text("result").into(),
            code: "boom".into(),
            sleep_ms: words.number("ms").unwrap_or(0),
            entry: Some(entry(words, usual_kind)),
            question,
            advances: words.flag("advances"),
            cancelled_after: number(words, "seen").unwrap_or(0),
            cancel_child: words.flag("with_child"),
            ..StepRecord::default()
        }
    }

    pub(crate) fn journal_command(&mut self, line: &str, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `record TASK [sequence=] [read=KEY]`, followed by records that each start with `;`
            "record" => {
                let mut parts = line.split(';').map(Words::of);
                let head = parts.next().expect("a verb");
                let (task_id, epoch, agent_id) = self.claim(&head);
                let task = self.task(head.at(1));
                let read = |key: &&str| KeyRead { key: (*key).into(), revision: self.cluster.key_revision(key) };
                Body::RecordSteps(RecordSteps {
                    task_id,
                    epoch,
                    agent_id,
                    generation: self.cluster.row(task).and_then(|row| row.steps).unwrap_or_default().generation,
                    steps: parts.map(|record| self.journal_record(&record)).collect(),
                    reads: head.options.get("read").map(read).into_iter().collect(),
                    sequence: head.number("sequence").unwrap_or(0),
                    ..RecordSteps::default()
                })
            }
            // Syntax: `answer TASK QUESTION JSON`
            "answer" => Body::GiveInput(GiveInput {
                task_id: self.task(words.at(1)).to_vec(),
                question: words.at(2).parse().expect("a question's id"),
                value: words.at(3).into(),
                ..GiveInput::default()
            }),
            // Syntax: `send TASK SIGNAL JSON`
            "send" => Body::SignalTask(SignalTask {
                task_id: self.task(words.at(1)).to_vec(),
                name: words.at(2).into(),
                value: words.at(3).into(),
                ..SignalTask::default()
            }),
            // Syntax: `fork TASK NEW from=NUMBER [data=JSON] [result=JSON generation=]`
            "fork" => Body::Fork(Fork {
                task_id: self.task(words.at(1)).to_vec(),
                fork_id: self.task(words.at(2)).to_vec(),
                from_step: number(words, "from").expect("a step"),
                payload: words.options.get("data").map(|json| json.as_bytes().to_vec()),
                replacement: super::tasks::replacement(words),
                ..Fork::default()
            }),
            _ => return None,
        })
    }

    /// Handles `journal TASK`, which prints one line per journal entry, then the open questions, queued signals and warnings.
    pub(crate) fn show_journal(&mut self, words: &Words<'_>) -> Option<String> {
        let task = (words.at(0) == "journal").then(|| self.task(words.at(1)))?;
        let value = |key: Vec<u8>| self.cluster.rows.get(Cf::Value, &key).expect("memory can be read");
        let mut lines: Vec<String> =
            steps::rows_of(&self.cluster, task).iter().map(|(at, row)| self.entry_line(*at, row)).collect();
        let dialogue = self.cluster.row(task).and_then(|row| row.dialogue).unwrap_or_default();
        if !dialogue.open.is_empty() {
            lines.push(format!("open questions {:?}", dialogue.open.iter().map(|open| open.id).collect::<Vec<_>>()));
        }
        for queue in &dialogue.queues {
            let values = queue.sequences.iter().filter_map(|sequence| value(key::queued_signal(task, *sequence)));
            lines.push(format!("queued {} {}", queue.name, String::from_utf8_lossy(&values.collect::<Vec<_>>().join(&b' '))));
        }
        let warnings =
            value(key::value(task, ValueKind::Warnings, 0)).map(|value| row::decode::<WarningsRow>(&value).expect("a row"));
        lines.extend(warnings.unwrap_or_default().warnings.iter().map(|warning| format!("warning {}", warning.code)));
        Some(if lines.is_empty() { "empty".into() } else { lines.join("\n> ") })
    }

    fn entry_line(&self, number: u32, row: &StepRow) -> String {
        let details = [
            (row.order > 0).then(|| format!("order={}", row.order)),
            row.cancelled_after.map(|after| format!("cancelled_after={after}")),
            row.reopened.then(|| "reopened".to_owned()),
            row.rewound.then(|| "rewound".to_owned()),
            row.reopens_at_retry.then(|| "reopens_at_retry".to_owned()),
            row.question.as_ref().map(|question| question.change.clone()).filter(|change| !change.is_empty()),
        ];
        let parts = [format!("{number}:"), self.step_row(row)].into_iter().chain(details.into_iter().flatten());
        parts.collect::<Vec<_>>().join(" ")
    }
}
