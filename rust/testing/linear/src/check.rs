//! Checks a whole history of operations for linearizability. Each key, lock and task is checked separately, because a history is
//! linearizable if and only if the operations on each object are.

use std::fmt::Write;

use crate::explain::{Reason, explain};
use crate::history::History;
use crate::key::Key;
use crate::lock::Lock;
use crate::search::{Budget, Verdict, search};
use crate::task::Task;
use crate::{Model, Timed};

/// The report for one key, lock or task whose operations are not linearizable, or for which the search reached its limits.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The object, as `key NAME`, `lock NAME` or `task NAME`.
    pub object: String,
    /// Line numbers of the operations that contradict each other. Empty if the search reached its step or cache limit.
    pub lines: Vec<usize>,
    /// A human-readable explanation.
    pub text: String,
}

/// The result of checking a history.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub operations: usize,
    pub objects: usize,
    /// The largest number of operations on any one object.
    pub longest: usize,
    /// The objects whose operations are not linearizable. Those that go wrong after the fewest operations come first.
    pub violations: Vec<Finding>,
    /// The objects for which the search reached its step or cache limit without a result.
    pub unknown: Vec<Finding>,
}

/// Checks every key, lock and task in the history for linearizability. The search limits in `budget` apply to each one
/// separately.
pub fn check(history: &History, budget: Budget) -> Report {
    let mut report = Report { operations: history.operations, ..Report::default() };
    let mut found: Vec<(usize, Finding)> = Vec::new();
    for (name, operations) in &history.keys {
        found.extend(object::<Key>(format!("key {name}"), operations, budget, &mut report));
    }
    for (name, operations) in &history.locks {
        found.extend(object::<Lock>(format!("lock {name}"), operations, budget, &mut report));
    }
    for (name, operations) in &history.tasks {
        found.extend(object::<Task>(format!("task {name}"), operations, budget, &mut report));
    }
    found.sort_by_key(|(prefix, _)| *prefix);
    report.violations = found.into_iter().map(|(_, finding)| finding).collect();
    report
}

fn object<M: Model>(
    object: String,
    operations: &[Timed<M::Operation>],
    mut budget: Budget,
    report: &mut Report,
) -> Option<(usize, Finding)> {
    report.objects += 1;
    report.longest = report.longest.max(operations.len());
    match search::<M>(operations, &mut budget) {
        Verdict::Linearizable(_) => None,
        Verdict::Exhausted => {
            let text = format!(
                "{object}: not decided within the budget ({} operations). Raise --steps-max or --cache-max\n",
                operations.len()
            );
            report.unknown.push(Finding { object, lines: Vec::new(), text });
            None
        }
        Verdict::Impossible(longest) => {
            let mut afresh = Budget { steps_max: budget.steps_max.max(1_000_000), ..budget };
            let reason = explain::<M>(operations, &mut afresh);
            let prefix = reason.as_ref().map_or(operations.len(), |reason| reason.prefix);
            let (lines, text) = describe::<M>(&object, operations, reason, longest.len());
            Some((prefix, Finding { object, lines, text }))
        }
    }
}

fn describe<M: Model>(
    object: &str,
    operations: &[Timed<M::Operation>],
    reason: Option<Reason>,
    longest: usize,
) -> (Vec<usize>, String) {
    let total = operations.len();
    let Some(Reason { prefix, last, mut offending, others }) = reason else {
        let text = format!("{object}: NOT linearizable; of {total} operations at most {longest} fit in some order\n");
        return (operations.iter().map(|operation| operation.line).collect(), text);
    };
    let mut text = format!(
        "{object}: NOT linearizable: its first {prefix} of {total} operations, up to the return of line {}, fit in no order.\n\
         These cannot be explained together:\n",
        operations[last].line
    );
    offending.sort_by_key(|index| operations[*index].called);
    for index in &offending {
        let Timed { called, returned, line, operation } = &operations[*index];
        let end = returned.map_or("?".to_owned(), |returned| returned.to_string());
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  line {line}: [{called}, {end}] {operation:?}");
    }
    let numbers = |indices: &[usize]| indices.iter().map(|index| operations[*index].line).collect::<Vec<_>>();
    if !others.is_empty() {
        let _ = writeln!(text, "whether or not these happened, and when: lines {:?}", numbers(&others));
    }
    (numbers(&offending), text)
}
