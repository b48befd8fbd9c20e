//! The interpreter for `tests/scenarios/*.txt`, which turns each line into a command.

mod cluster;
mod conversations;
mod documents;
mod journal;
mod leader;
mod state;
mod steps;
mod tasks;
mod told;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use codec::TaskId;
use codec::command::Body;
use codec::row::{self, Cf, EventRow};
use machine::Signal;

use crate::common::{Cluster, id, seeded};

/// A cluster, and the names that the scenario uses for its tasks.
pub(crate) struct Scenario {
    pub(crate) cluster: Cluster,
    /// Task ids by name. Ids are allocated in the order in which the names first appear.
    pub(crate) names: BTreeMap<String, TaskId>,
}

/// One parsed line: a verb, positional arguments and flags in `plain`, and `key=value` pairs in `options`.
pub(crate) struct Words<'a> {
    pub(crate) plain: Vec<&'a str>,
    pub(crate) options: BTreeMap<&'a str, &'a str>,
}

impl<'a> Words<'a> {
    pub(crate) fn of(line: &'a str) -> Self {
        let (mut plain, mut options) = (Vec::new(), BTreeMap::new());
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((key, value)) => {
                    options.insert(key, value);
                }
                None => plain.push(word),
            }
        }
        Self { plain, options }
    }

    pub(crate) fn at(&self, position: usize) -> &'a str {
        self.plain.get(position).copied().unwrap_or_else(|| panic!("word {position} is missing in {:?}", self.plain))
    }

    pub(crate) fn flag(&self, flag: &str) -> bool {
        self.plain.contains(&flag)
    }

    pub(crate) fn number(&self, key: &str) -> Option<u64> {
        self.options.get(key).map(|v| v.parse().unwrap_or_else(|_| panic!("{key} is not a number")))
    }

    pub(crate) fn list(&self, key: &str) -> Vec<&'a str> {
        self.options.get(key).map(|v| v.split(',').collect()).unwrap_or_default()
    }
}

impl Scenario {
    /// Creates a scenario with an empty cluster.
    pub(crate) fn new() -> Self {
        Self { cluster: Cluster::new(), names: BTreeMap::new() }
    }

    pub(crate) fn task(&mut self, name: &str) -> TaskId {
        // The name `t'` refers to the clone that task `t` has when the name first appears.
        if let Some(original) = name.strip_suffix('\'').filter(|_| !self.names.contains_key(name)) {
            let original = self.task(original);
            let row = self.cluster.row(original).expect("a task with a clone");
            self.names.insert(name.to_owned(), TaskId::from_slice(&row.clone_id).expect("a clone"));
        }
        let next = id(self.names.len() as u64 + 1);
        *self.names.entry(name.to_owned()).or_insert(next)
    }

    pub(crate) fn name(&self, task: TaskId) -> String {
        self.names.iter().find(|(_, id)| **id == task).map_or_else(|| task.to_string(), |(name, _)| name.clone())
    }

    pub(crate) fn step(&mut self, line: &str) -> String {
        let words = Words::of(line);
        let shown = self.show(&words).or_else(|| self.show_steps(&words)).or_else(|| self.show_journal(&words));
        if let Some(shown) = shown.or_else(|| self.show_conversation(&words)) {
            return format!("> {shown}\n");
        }
        // `restore` replaces the cluster with a new one that is restored from the current rows.
        if line == "restore" {
            self.cluster.check_replay();
            self.cluster = seeded(&self.cluster);
            self.cluster.open_proposer();
            self.cluster.run(vec![crate::common::release()]);
            self.cluster.check();
            return "> ok\n".into();
        }
        let body = self.line(line);
        let applied = self.cluster.run(vec![body]);
        let mut out = format!("> {}\n", self.outcome(&applied.outcomes[0]));
        for change in applied.changes.iter().filter(|c| c.cf == Cf::Event) {
            let Some(value) = &change.value else { continue };
            let events: EventRow = row::decode(value).expect("an event row");
            for event in &events.events {
                let _ = writeln!(out, ">   {}", self.event(event));
            }
        }
        let turns = applied.signals.iter().filter_map(|signal| match signal {
            Signal::LockTurn { asked, token } if *asked < applied.outcomes[0].revision => Some((asked, token)),
            _ => None,
        });
        // If a wait is signalled more than once, only the last signal is printed.
        for (asked, token) in turns.collect::<BTreeMap<_, _>>() {
            let _ = writeln!(out, ">   the wait since {asked} is over, token={token}");
        }
        out.push_str(&self.conflicts(&applied));
        self.cluster.check();
        out
    }

    pub(crate) fn line(&mut self, line: &str) -> Body {
        let words = Words::of(line);
        let command = Self::agent_command(&words)
            .or_else(|| self.task_command(line, &words))
            .or_else(|| self.attempt_command(&words))
            .or_else(|| self.step_command(line, &words))
            .or_else(|| self.journal_command(line, &words))
            .or_else(|| self.conversation_command(&words))
            .or_else(|| self.leader_command(&words))
            .or_else(|| self.key_command(line, &words))
            .or_else(|| self.shared_command(&words))
            .or_else(|| self.document_command(&words))
            .or_else(|| self.member_command(&words));
        command.unwrap_or_else(|| panic!("unknown verb {}", words.at(0)))
    }
}
