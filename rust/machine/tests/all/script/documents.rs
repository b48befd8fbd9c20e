//! Parses scenario commands for documents and schedules.

use codec::command::*;
use codec::document::DocumentKind;

use super::{Scenario, Words};

impl Scenario {
    /// Parses commands that write or delete a document, or that fire a schedule.
    pub(crate) fn document_command(&mut self, words: &Words<'_>) -> Option<Body> {
        Some(match words.at(0) {
            // Syntax: `document KIND NAME JSON [next=] [paused=0|1] [if=REVISION | absent]` or `drop KIND NAME`
            "document" => {
                let absent = words.flag("absent").then_some(KeyCondition::Absent(true));
                Body::PutDocument(PutDocument {
                    kind: document_kind(words) as i32,
                    name: words.at(2).into(),
                    value: words.at(3).into(),
                    next_wall_us: words.number("next").unwrap_or_default(),
                    paused: words.number("paused").map(|paused| paused > 0),
                    condition: words.number("if").map(KeyCondition::Revision).or(absent),
                    ..PutDocument::default()
                })
            }
            "drop" => {
                let kind = document_kind(words) as i32;
                Body::DeleteDocument(DeleteDocument { kind, name: words.at(2).into(), ..DeleteDocument::default() })
            }
            // `pass SCHEDULE due= next= revision= [error=WORD]` moves a schedule past a due time without submitting a task.
            "pass" => Body::FireSchedule(FireSchedule {
                name: words.at(1).into(),
                revision: words.number("revision").unwrap_or_default(),
                due_wall_us: words.number("due").unwrap_or_default(),
                next_wall_us: words.number("next").unwrap_or_default(),
                error: words.options.get("error").copied().unwrap_or_default().into(),
                ..FireSchedule::default()
            }),
            // Syntax: `fire SCHEDULE TASK due= next= revision= [overlap=queue|cancel] [extra]`
            "fire" => {
                let overlap = match words.options.get("overlap").copied() {
                    Some("queue") => Overlap::Queue,
                    Some("cancel") => Overlap::Cancel,
                    _ => Overlap::Skip,
                };
                let tasks = vec![self.spec(words.at(2), words)];
                Body::FireSchedule(FireSchedule {
                    name: words.at(1).into(),
                    revision: words.number("revision").unwrap_or_default(),
                    due_wall_us: words.number("due").unwrap_or_default(),
                    next_wall_us: words.number("next").unwrap_or_default(),
                    overlap: overlap as i32,
                    is_extra: words.flag("extra"),
                    submit: Some(Submit { tenant: "default".into(), body_hash: vec![1; 16], tasks, ..Submit::default() }),
                    ..FireSchedule::default()
                })
            }
            _ => return None,
        })
    }
}

fn document_kind(words: &Words<'_>) -> DocumentKind {
    DocumentKind::from_name(words.at(1)).expect("a kind of document")
}
