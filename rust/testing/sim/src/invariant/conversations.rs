//! A model of users' sessions. It checks that turns start in the order of their submits (invariants.md: turns-keep-order), and
//! that a session holds the updates of exactly the accepted results, once per turn (invariants.md: update-with-result).
//! A client's items are appended exactly once, and never during a turn (invariants.md: held-items-follow-turn).

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::{Body, Complete, ConversationUpdate, UpdateConversation};
use codec::row::{Cf, ConversationRow, EventKind, StateRead, key};

use super::replay::Executed;
use super::rows::Rows;
use super::{Check, broken};
use crate::client::TENANT;

const ORDER: &str = "turns keep their order";
const HELD: &str = "a client's items wait exactly until the running turn ends";
const UPDATE: &str = "an update is applied exactly when its result is";

#[derive(Default)]
struct Session {
    newest: TaskId,
    /// The unfinished turns, in the order in which they were submitted or retried.
    queue: Vec<TaskId>,
    state: Option<Vec<u8>>,
    items: Vec<Vec<u8>>,
    held: Vec<Vec<u8>>,
}

impl Session {
    fn apply(&mut self, update: ConversationUpdate) {
        self.items.truncate(self.items.len().saturating_sub(update.drop_last as usize));
        self.items.drain(..self.items.len().saturating_sub(update.keep_last.unwrap_or(u64::MAX) as usize));
        self.items.extend(update.append);
        self.items.append(&mut self.held);
        self.state = update.state.or(self.state.take());
    }
}

#[derive(Default)]
pub struct Conversations {
    sessions: BTreeMap<String, Session>,
    /// The name of each turn's session.
    turns: BTreeMap<TaskId, String>,
    started: BTreeSet<TaskId>,
    returned: BTreeSet<TaskId>,
}

impl Conversations {
    pub fn newest(&self, session: &str) -> Option<TaskId> {
        self.sessions.get(session).map(|session| session.newest)
    }

    pub fn command(&mut self, executed: &Executed) -> Check {
        match executed.accepted().filter(|_| !executed.outcome.replayed) {
            Some(Body::Submit(submit)) => {
                if let (Some(turn), Ok(id)) = (&submit.turn, TaskId::from_slice(&submit.tasks[0].id)) {
                    self.turns.insert(id, turn.session.clone());
                    self.sessions.entry(turn.session.clone()).or_default().newest = id;
                }
            }
            Some(Body::Complete(complete)) if executed.outcome.conflict.is_empty() => self.complete(complete)?,
            Some(Body::UpdateConversation(command)) => self.update(command),
            Some(Body::DeleteConversation(delete)) => drop(self.sessions.remove(&delete.id)),
            _ => {}
        }
        for event in executed.events.iter().filter(|event| event.kind().aggregate() == "task") {
            let Ok(id) = TaskId::from_slice(&event.id) else { continue };
            let Some(Session { queue, items, held, .. }) = self.turns.get(&id).and_then(|name| self.sessions.get_mut(name))
            else {
                continue;
            };
            if event.kind() == EventKind::TaskAssigned {
                self.started.insert(id);
            }
            if event.status().ended() {
                if queue.first() == Some(&id) {
                    items.append(held);
                }
                queue.retain(|other| *other != id);
            } else if !queue.contains(&id) {
                queue.push(id);
            }
            if let Some(first) = queue.first().filter(|first| event.kind() == EventKind::TaskAssigned && **first != id) {
                return broken(ORDER, format!("the turn {id} starts at revision {} before {first} has ended", executed.revision));
            }
        }
        Ok(())
    }

    fn complete(&mut self, complete: &Complete) -> Check {
        let id = TaskId::from_slice(&complete.task_id).unwrap_or_default();
        let Some(session) = self.turns.get(&id).and_then(|name| self.sessions.get_mut(name)) else { return Ok(()) };
        if !self.returned.insert(id) {
            return broken(UPDATE, format!("the turn {id} has changed its session twice"));
        }
        if let Some(update) = complete.session.clone() {
            session.apply(*update);
        }
        Ok(())
    }

    fn update(&mut self, command: &UpdateConversation) {
        let session = self.sessions.entry(command.id.clone()).or_default();
        let update = command.update.clone().unwrap_or_default();
        if session.queue.first().is_some_and(|turn| self.started.contains(turn)) {
            session.held.extend(update.append);
        } else {
            session.apply(update);
        }
    }

    pub fn entry(&self, rows: &Rows) -> Check {
        for (name, session) in &self.sessions {
            let row: ConversationRow = rows.decoded(Cf::Key, &key::conversation(TENANT, name)).unwrap_or_default();
            let value = |number| rows.get(Cf::Key, &key::conversation_value(TENANT, name, number)).ok().flatten();
            let items: Option<Vec<_>> = (row.first_item..row.next_item).map(value).collect();
            let held: Option<Vec<_>> = row.held_numbers().map(value).collect();
            if held.as_ref() != Some(&session.held) {
                return broken(HELD, format!("the session {name} holds back {held:?} instead of {:?}", session.held));
            }
            if items.as_ref() != Some(&session.items) || value(ConversationRow::STATE) != session.state {
                let (found, expected) = ((items, value(ConversationRow::STATE)), (&session.items, &session.state));
                return broken(UPDATE, format!("the session {name} holds {found:?}, but its accepted results give {expected:?}"));
            }
        }
        Ok(())
    }
}
