//! An index of claims: the resources that tasks read and write, whether they hold them or are still waiting for them.
//!
//! The index is derived from the rows of live tasks and is not stored. Each entry is keyed by the literal prefix of its pattern
//! (the part before the first `*`), so a conflict check only visits patterns that can overlap. For a given prefix, holders sort
//! before waiters, and each group is ordered by [`QueuePosition`].

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::TaskId;
use codec::pattern::Pattern;
use codec::row::{HeldBack, LostClaimsRow, StoppingRow, TaskRow, key};

use crate::admission::holds::keeps_claims;
use crate::admission::queue::{QueuePosition, queue_position};
use crate::core::limits::{CLAIMS_MAX, RESOURCE_BYTES_MAX};

/// The sort key of a task's claim on a resource. The flag is true if the task is still waiting for the resource, so holders sort
/// before waiters. The task's queue position breaks ties.
type ClaimPosition = (bool, QueuePosition);

const FIRST: ClaimPosition = (false, (Reverse(i32::MAX), 0, 0, TaskId([0; 16])));
const LAST: ClaimPosition = (true, (Reverse(i32::MIN), u64::MAX, u32::MAX, TaskId([0xff; 16])));

/// The resource patterns that one task reads and writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claimant {
    pub(super) place: ClaimPosition,
    reads: Vec<Pattern>,
    writes: Vec<Pattern>,
}

impl Claimant {
    pub(crate) fn is_held(&self) -> bool {
        !self.place.0
    }
}

/// Describes another task whose claim conflicts with the claim being checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Clash {
    place: ClaimPosition,
    /// True if the other task writes `resource`, false if it reads it. `resource` is that task's pattern, without the tenant.
    pub(super) writes: bool,
    pub(super) resource: String,
}

impl Clash {
    pub(super) fn task(&self) -> TaskId {
        self.place.1.3
    }

    /// For a clash with a claim from [`of_stopping`], returns the task whose attempt is stopping.
    pub(super) fn stopping_task(&self) -> TaskId {
        StoppingRow::swap_alias(self.task(), self.place.1.2)
    }

    /// Returns true if the other task does not hold the resource yet but is ahead in the queue for it.
    pub(super) fn is_waiting(&self) -> bool {
        self.place.0
    }
}

/// Validates a task's `reads` or `writes` patterns, and returns an error message if they are invalid.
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

/// Returns the resource patterns that a task declares in `reads` and `writes`, whether or not it currently holds them.
pub(super) fn wanted(id: TaskId, row: &TaskRow, waits: bool) -> Option<Claimant> {
    let sharing = row.sharing.as_deref().filter(|_| row.has_claims())?;
    let scope = key::tenant_scoped(&row.tenant, "");
    let patterns = |texts: &[String]| texts.iter().map(|text| Pattern::new(&scope, text)).collect();
    Some(Claimant { place: (waits, queue_position(id, row)), reads: patterns(&sharing.reads), writes: patterns(&sharing.writes) })
}

/// Returns the claims that a task currently holds or is waiting for, according to its row.
pub(crate) fn standing(id: TaskId, row: &TaskRow) -> Option<Claimant> {
    let waits = row.held_back == HeldBack::Claim as i32;
    let has = row.admitted || keeps_claims(row);
    if has || waits { wanted(id, row, !has) } else { None }
}

/// Returns the claims of an attempt that is still stopping. Their position identifies the attempt.
pub(super) fn of_stopping(row: &StoppingRow) -> Option<Claimant> {
    Some(Claimant { place: (false, (Reverse(0), 0, row.epoch, row.alias())), ..wanted(row.alias(), &row.occupant, false)? })
}

/// Returns the claims that a task has lost. All count as reads, so that only writers clash with them.
pub(super) fn of_lost(id: TaskId, row: &LostClaimsRow) -> Claimant {
    let scope = key::tenant_scoped(&row.tenant, "");
    let reads = row.untouched.iter().map(|text| Pattern::new(&scope, text)).collect();
    Claimant { place: (false, (Reverse(i32::MAX), 0, 0, id)), reads, writes: Vec::new() }
}

/// Returns only the task's `writes`, at a position that orders tasks by age regardless of their priority.
pub(crate) fn writer(id: TaskId, row: &TaskRow) -> Option<Claimant> {
    Some(writer_of(id, row, &wanted(id, row, false)?))
}

/// Works like [`writer`], but adds a pattern to the task's `writes`.
pub(super) fn writer_with(id: TaskId, row: &TaskRow, extra: Option<&str>) -> Option<Claimant> {
    let Some(extra) = extra else { return writer(id, row) };
    let mut claims = wanted(id, row, false).unwrap_or(Claimant {
        place: (false, queue_position(id, row)),
        reads: Vec::new(),
        writes: Vec::new(),
    });
    claims.writes.push(Pattern::new(&key::tenant_scoped(&row.tenant, ""), extra));
    Some(writer_of(id, row, &claims))
}

/// Works like [`writer`] for a task whose claims are already parsed. The result shares their text.
pub(crate) fn writer_of(id: TaskId, row: &TaskRow, claims: &Claimant) -> Claimant {
    let place = (false, (Reverse(0), row.submit_revision, row.submit_position, id));
    Claimant { place, reads: Vec::new(), writes: claims.writes.clone() }
}

/// A callback that receives an index entry's position and pattern, and returns true to stop the search.
type Visit<'v> = &'v mut dyn FnMut(&ClaimPosition, &[u8], &[u8]) -> bool;

/// Adds the cost of comparing `pattern` with one index entry to `effort`, the counter that limits the work of one command.
/// Patterns that start with the same text are all compared with each other, so even a small request can be slow.
fn count_comparison(effort: &Cell<usize>, pattern: &Pattern, entry_bytes: usize) {
    effort.set(effort.get() + 8 + (pattern.rest.len() + entry_bytes) / 4);
}

/// An index of the resource patterns that tasks read, or of those that they write. Patterns are ordered by their text before the
/// first `*`.
#[derive(Debug, Default, PartialEq)]
struct Side {
    names: BTreeSet<(Arc<[u8]>, ClaimPosition)>,
    globs: BTreeSet<Glob>,
}

/// The text before the first `*`, the claim's position, and the rest of the pattern.
type Glob = (Arc<[u8]>, ClaimPosition, Box<[u8]>);

/// Returns the lowest entry with this beginning and position.
fn first_glob(start: &Arc<[u8]>, place: ClaimPosition) -> Glob {
    (start.clone(), place, Box::default())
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

    /// Calls `visit` for each indexed claim that overlaps `pattern` and is ahead of the queue position `mine`, until `visit`
    /// returns true. Claims that have the same text before the first `*` as `pattern` are visited in reverse order.
    fn meeting(&self, pattern: &Pattern, mine: ClaimPosition, effort: &Cell<usize>, visit: Visit<'_>) -> bool {
        let literal = &pattern.literal;
        if pattern.is_name() {
            let found = self.names.range((literal.clone(), FIRST)..(literal.clone(), mine)).rev();
            if found.into_iter().any(|(name, place)| visit(place, name, &[])) {
                return true;
            }
        } else {
            let below = self.names.range((literal.clone(), FIRST)..).take_while(|(name, _)| name.starts_with(literal));
            for (name, place) in below {
                count_comparison(effort, pattern, name.len());
                if *place < mine && pattern.meets(name, &[]) && visit(place, name, &[]) {
                    return true;
                }
            }
            let below = self.globs.range(first_glob(literal, LAST)..).take_while(|(start, ..)| start.starts_with(literal));
            for (start, place, rest) in below {
                count_comparison(effort, pattern, start.len() + rest.len());
                if *place < mine && pattern.meets(start, rest) && visit(place, start, rest) {
                    return true;
                }
            }
        }
        self.globs_above(pattern, mine, effort, visit)
    }

    /// Visits the wildcard patterns whose text before the first `*` is a prefix of the same text in `pattern`. The longest prefix
    /// is visited first.
    fn globs_above(&self, pattern: &Pattern, mine: ClaimPosition, effort: &Cell<usize>, visit: Visit<'_>) -> bool {
        let mut probe = pattern.literal.clone();
        loop {
            let Some((start, ..)) = self.globs.range(..first_glob(&probe, LAST)).next_back() else { return false };
            if probe.starts_with(start) {
                let group = self.globs.range(first_glob(start, FIRST)..first_glob(start, mine)).rev();
                for (start, place, rest) in group {
                    count_comparison(effort, pattern, pattern.literal.len() + rest.len());
                    if pattern.meets(start, rest) && visit(place, start, rest) {
                        return true;
                    }
                }
                let shorter = start.len().saturating_sub(1);
                if start.is_empty() {
                    return false;
                }
                probe = probe[..shorter].into();
            } else {
                let common = start.iter().zip(probe.iter()).take_while(|(one, other)| one == other).count();
                probe = probe[..common].into();
            }
        }
    }
}

/// The index of all read and write claims.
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

    pub(crate) fn set(&mut self, claimant: &Claimant, present: bool) {
        claimant.reads.iter().for_each(|pattern| self.reads.set(pattern, claimant.place, present));
        claimant.writes.iter().for_each(|pattern| self.writes.set(pattern, claimant.place, present));
    }

    /// Calls `visit` for each resource claim that conflicts with the claims in `with` and is ahead of them in the queue. Stops
    /// when `visit` returns true.
    pub(super) fn clashing(&self, with: &Claimant, effort: &Cell<usize>, visit: &mut dyn FnMut(Clash) -> bool) -> bool {
        let mut meeting = |side: &Side, pattern: &Pattern, writes: bool| {
            side.meeting(pattern, with.place, effort, &mut |place, literal, rest| {
                effort.set(effort.get() + 32 + literal.len() / 4);
                let scope = 1 + usize::from(literal.first().copied().unwrap_or_default());
                let name = [literal.get(scope..).unwrap_or_default(), rest].concat();
                visit(Clash { place: *place, writes, resource: String::from_utf8_lossy(&name).into_owned() })
            })
        };
        with.writes.iter().any(|pattern| meeting(&self.writes, pattern, true) || meeting(&self.reads, pattern, false))
            || with.reads.iter().any(|pattern| meeting(&self.writes, pattern, true))
    }
}

/// The current command's uncommitted changes to the index of resources that tasks read and write. They take precedence over the
/// committed index.
#[derive(Default)]
pub(super) struct ClaimEdits {
    /// The new resource claims of each task that the command changed. They override that task's entries in the committed index.
    moved: BTreeMap<TaskId, Option<Claimant>>,
    now: Claims,
    /// The estimated work that the command has done comparing resource patterns. It counts toward the per-command limit in
    /// [`crate::core::effort`].
    pub(super) effort: Cell<usize>,
}

impl ClaimEdits {
    /// Returns the task's claims if the current command has changed them.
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

    /// Returns up to `most` other tasks that read or write a resource in a way that conflicts with `with`. Only conflicts for
    /// which `counts` returns true are returned. The current command's uncommitted changes are included.
    pub(super) fn clashes(&self, machine: &Claims, with: &Claimant, most: usize, counts: impl Fn(&Clash) -> bool) -> Vec<Clash> {
        let own = with.place.1.3;
        let mut found: Vec<Clash> = Vec::new();
        let mut take = |clash: Clash| {
            if clash.task() != own && !found.iter().any(|known| known.task() == clash.task()) && counts(&clash) {
                found.push(clash);
            }
            found.len() >= most
        };
        let full = self.now.clashing(with, &self.effort, &mut take);
        if !full {
            machine.clashing(with, &self.effort, &mut |clash| !self.moved.contains_key(&clash.task()) && take(clash));
        }
        found
    }
}
