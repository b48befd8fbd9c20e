//! Who reads and writes what: an index over the tasks that have their resources, and those that wait for them.
//!
//! What always holds: it follows from the live tasks' rows alone, so it is not stored; an entry stands under the part of its
//! pattern before the first `*`, so that a check looks only at what can meet; within one such part, those that have the
//! resource come first, then those that wait, each in the order of their [`QueuePosition`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::command::Sharing;
use codec::pattern::Pattern;
use codec::row::{HeldBack, TaskRow, key};

use crate::admission::queue::{QueuePosition, queue_position};
use crate::core::limits::{CLAIMS_MAX, RESOURCE_BYTES_MAX};

/// Whether the task still waits, and when its turn is.
type ClaimPosition = (bool, QueuePosition);

const FIRST: ClaimPosition = (false, (Reverse(i32::MAX), 0, 0, TaskId([0; 16])));
const LAST: ClaimPosition = (true, (Reverse(i32::MIN), u64::MAX, u32::MAX, TaskId([0xff; 16])));

/// One task's resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claimant {
    pub(super) place: ClaimPosition,
    reads: Vec<Pattern>,
    writes: Vec<Pattern>,
}

/// Two tasks that cannot both have what they ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Clash {
    place: ClaimPosition,
    /// The other writes it, or reads it; as the other names it, without its tenant.
    pub(super) writes: bool,
    pub(super) resource: String,
}

impl Clash {
    pub(super) fn task(&self) -> TaskId {
        self.place.1.3
    }
}

/// What is wrong with the patterns that a task reads or writes.
pub(crate) fn fault(patterns: &[String]) -> Option<String> {
    if patterns.len() > CLAIMS_MAX {
        return Some(format!("at most {CLAIMS_MAX} patterns"));
    }
    for pattern in patterns {
        if pattern.is_empty() || pattern.len() > RESOURCE_BYTES_MAX {
            return Some(format!("a pattern has 1 to {RESOURCE_BYTES_MAX} bytes"));
        }
        if pattern.starts_with('*') {
            return Some(format!("{pattern:?} would stand for resources of every kind: begin with a name, as in doc:*"));
        }
    }
    None
}

fn names_resources(sharing: Option<&Sharing>) -> Option<&Sharing> {
    sharing.filter(|sharing| !sharing.reads.is_empty() || !sharing.writes.is_empty())
}

/// What a task claims, whatever its state.
pub(super) fn wanted(id: TaskId, row: &TaskRow, waits: bool) -> Option<Claimant> {
    let sharing = names_resources(row.sharing.as_deref())?;
    let scope = key::tenant_scoped(&row.tenant, "");
    let patterns = |texts: &[String]| texts.iter().map(|text| Pattern::new(&scope, text)).collect();
    Some(Claimant { place: (waits, queue_position(id, row)), reads: patterns(&sharing.reads), writes: patterns(&sharing.writes) })
}

/// What a task has or waits for as its row stands.
pub(crate) fn standing(id: TaskId, row: &TaskRow) -> Option<Claimant> {
    let waits = row.held_back == HeldBack::Claim as i32;
    if row.admitted || waits { wanted(id, row, !row.admitted) } else { None }
}

/// Is given an entry's place and pattern, and says whether it is enough.
type Visit<'v> = &'v mut dyn FnMut(&ClaimPosition, &[u8], &[u8]) -> bool;

/// Patterns by their literal part.
#[derive(Debug, Default, PartialEq)]
struct Side {
    names: BTreeSet<(Vec<u8>, ClaimPosition)>,
    globs: BTreeSet<(Vec<u8>, ClaimPosition, Vec<u8>)>,
}

impl Side {
    fn set(&mut self, pattern: &Pattern, place: ClaimPosition, present: bool) {
        let (literal, rest) = (pattern.literal.clone(), pattern.rest.clone());
        let _ = match (pattern.is_name(), present) {
            (true, true) => self.names.insert((literal, place)),
            (true, false) => self.names.remove(&(literal, place)),
            (false, true) => self.globs.insert((literal, place, rest)),
            (false, false) => self.globs.remove(&(literal, place, rest)),
        };
    }

    /// Visits every entry that meets the pattern and comes before `mine`, until `visit` says that it is enough.
    /// Under the pattern's own literal part the last one comes first.
    fn meeting(&self, pattern: &Pattern, mine: ClaimPosition, visit: Visit<'_>) -> bool {
        let literal = &pattern.literal;
        if pattern.is_name() {
            let found = self.names.range((literal.clone(), FIRST)..(literal.clone(), mine)).rev();
            if found.into_iter().any(|(name, place)| visit(place, name, &[])) {
                return true;
            }
        } else {
            let below = self.names.range((literal.clone(), FIRST)..).take_while(|(name, _)| name.starts_with(literal));
            for (name, place) in below {
                if *place < mine && pattern.meets(name, &[]) && visit(place, name, &[]) {
                    return true;
                }
            }
            let below =
                self.globs.range((literal.clone(), LAST, Vec::new())..).take_while(|(start, ..)| start.starts_with(literal));
            for (start, place, rest) in below {
                if *place < mine && pattern.meets(start, rest) && visit(place, start, rest) {
                    return true;
                }
            }
        }
        self.globs_above(pattern, mine, visit)
    }

    /// Globs whose literal part is a beginning of the pattern's, or all of it: found by jumping from one to the next shorter.
    fn globs_above(&self, pattern: &Pattern, mine: ClaimPosition, visit: Visit<'_>) -> bool {
        let mut probe = pattern.literal.clone();
        loop {
            let Some((start, ..)) = self.globs.range(..(probe.clone(), LAST, Vec::new())).next_back() else { return false };
            if probe.starts_with(start) {
                let group = self.globs.range((start.clone(), FIRST, Vec::new())..(start.clone(), mine, Vec::new())).rev();
                for (start, place, rest) in group {
                    if pattern.meets(start, rest) && visit(place, start, rest) {
                        return true;
                    }
                }
                let shorter = start.len().saturating_sub(1);
                if start.is_empty() {
                    return false;
                }
                probe.truncate(shorter);
            } else {
                let common = start.iter().zip(&probe).take_while(|(one, other)| one == other).count();
                probe.truncate(common);
            }
        }
    }
}

/// The index.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Claims {
    reads: Side,
    writes: Side,
}

impl Claims {
    pub(crate) fn add(&mut self, claimant: &Claimant) {
        self.set(claimant, true);
    }

    pub(crate) fn remove(&mut self, claimant: &Claimant) {
        self.set(claimant, false);
    }

    fn set(&mut self, claimant: &Claimant, present: bool) {
        claimant.reads.iter().for_each(|pattern| self.reads.set(pattern, claimant.place, present));
        claimant.writes.iter().for_each(|pattern| self.writes.set(pattern, claimant.place, present));
    }

    /// Visits the claimants that come first and conflict with this one, until `visit` says that it is enough.
    fn clashing(&self, with: &Claimant, visit: &mut dyn FnMut(Clash) -> bool) -> bool {
        let mut meeting = |side: &Side, pattern: &Pattern, writes: bool| {
            side.meeting(pattern, with.place, &mut |place, literal, rest| {
                let scope = 1 + usize::from(literal.first().copied().unwrap_or_default());
                let name = [literal.get(scope..).unwrap_or_default(), rest].concat();
                visit(Clash { place: *place, writes, resource: String::from_utf8_lossy(&name).into_owned() })
            })
        };
        with.writes.iter().any(|pattern| meeting(&self.writes, pattern, true) || meeting(&self.reads, pattern, false))
            || with.reads.iter().any(|pattern| meeting(&self.writes, pattern, true))
    }
}

/// What a command changes in the index, over the machine's own.
#[derive(Default)]
pub(super) struct ClaimEdits {
    /// Tasks whose entries in the machine's index do not count any more, with what they have now.
    moved: BTreeMap<TaskId, Option<Claimant>>,
    now: Claims,
}

impl ClaimEdits {
    /// What the command has said of the task so far.
    pub(super) fn get(&self, id: TaskId) -> Option<&Option<Claimant>> {
        self.moved.get(&id)
    }

    pub(super) fn set(&mut self, id: TaskId, claimant: Option<Claimant>) {
        if self.get(id) == Some(&claimant) {
            return;
        }
        if let Some(claimant) = &claimant {
            self.now.add(claimant);
        }
        if let Some(Some(before)) = self.moved.insert(id, claimant) {
            self.now.remove(&before);
        }
    }

    /// Those that clash with the claimant at this point of the command, `most` of them and no more.
    pub(super) fn clashes(&self, machine: &Claims, with: &Claimant, most: usize) -> Vec<Clash> {
        let own = with.place.1.3;
        let mut found: Vec<Clash> = Vec::new();
        let mut take = |clash: Clash| {
            if clash.task() != own && !found.iter().any(|known| known.task() == clash.task()) {
                found.push(clash);
            }
            found.len() >= most
        };
        let full = self.now.clashing(with, &mut take);
        if !full {
            machine.clashing(with, &mut |clash| !self.moved.contains_key(&clash.task()) && take(clash));
        }
        found
    }
}
