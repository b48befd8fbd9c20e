//! Checks the order of each session's turns, and the items that they add, against a model built only from the requests.

use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::TaskRow;

use crate::common::conversations;
use crate::script::{Scenario, Words};

#[derive(Default)]
pub(super) struct Turns {
    /// The session of each turn. Ids grow in the order of the submits.
    sessions: BTreeMap<TaskId, String>,
    items: BTreeMap<String, Vec<String>>,
    /// The items of clients, by the turn that they wait for.
    held: BTreeMap<TaskId, Vec<String>>,
    started: BTreeSet<TaskId>,
    returned: BTreeSet<TaskId>,
}

impl Turns {
    /// Updates the expected session items after the cluster has accepted a scenario command. Returns whether each session
    /// contains the items of every completed turn and every client exactly once, and no other items.
    pub(super) fn holds_updates(
        &mut self,
        scenario: &Scenario,
        words: &Words<'_>,
        id: TaskId,
        rows: &BTreeMap<TaskId, TaskRow>,
    ) -> bool {
        self.sessions.extend(words.options.get("session").map(|session| (id, (*session).to_owned())));
        let mut is_first = true;
        let item = words.options.get("append").map(|item| (*item).to_owned());
        let mut has_returned = false;
        if words.at(0) == "update-session" {
            let is_running = |turn: &&TaskId| self.sessions[*turn] == words.at(1) && !rows[*turn].status().ended();
            match self.started.iter().find(is_running) {
                Some(turn) => self.held.entry(*turn).or_default().extend(item),
                None => self.items.entry(words.at(1).to_owned()).or_default().extend(item),
            }
        } else if item.is_some() && rows.get(&id).is_some_and(|row| row.result_bytes > 0) {
            has_returned = true;
            is_first = self.returned.insert(id);
            self.items.entry(self.sessions[&id].clone()).or_default().extend(item);
        }
        for (turn, held) in &mut self.held {
            if rows[turn].status().ended() || (has_returned && *turn == id) {
                self.items.entry(self.sessions[turn].clone()).or_default().append(held);
            }
        }
        let expected = |session: &String| self.items.get(session).cloned().unwrap_or_default();
        is_first && self.sessions.values().all(|session| conversations::items(&scenario.cluster, session) == expected(session))
    }

    /// Records that the turn `id` has started, and returns whether all earlier turns have ended and no later turn has started.
    /// `executing` lists the top-level tasks of all other running attempts.
    pub(super) fn is_in_order(&mut self, id: TaskId, rows: &BTreeMap<TaskId, TaskRow>, executing: &[TaskId]) -> bool {
        let Some(session) = self.sessions.get(&id) else { return true };
        self.started.insert(id);
        let mut others = self.sessions.iter().filter(|(other, of)| **other != id && *of == session).map(|(other, _)| other);
        others.all(|other| {
            !executing.contains(other) && if *other < id { rows[other].status().ended() } else { !self.started.contains(other) }
        })
    }
}
