//! Adds up the outcomes, times and costs of tasks by tenant, task type and model.
//!
//! There are two tables:
//! * `exported` feeds Prometheus. A node counts only the entries of a term that it has led since it started. Each term has one
//!   leader, so no entry is counted by two nodes, or again when the log is replayed.
//! * `today` holds the current UTC day. Every node counts every entry, and saves the table with its revision, so that a replay
//!   adds only the later entries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use codec::command::Amount;
use machine::{Measure, Signal, Usage};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The name under which values beyond a limit are added up.
const OTHER: &str = "(other)";
const TENANTS_MAX: usize = 128;
/// The limits of one tenant: task types, pairs of a task type and a model, and cost units besides tokens and money.
const TYPES_MAX: usize = 50;
const MODELS_MAX: usize = 100;
const UNITS_MAX: usize = 4;
const MODEL_CHARS_MAX: usize = 100;
const BOUNDS_MS: [u64; 9] = [10, 100, 1_000, 5_000, 15_000, 60_000, 300_000, 1_800_000, 21_600_000];
const DAY_US: u64 = 86_400_000_000;
const FILE: &str = "usage.json";

/// A histogram. `counts` has one entry for each of `BOUNDS_MS` and one for larger values, and is not cumulative.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Times {
    counts: [u64; BOUNDS_MS.len() + 1],
    sum_us: u64,
}

impl Times {
    fn record(&mut self, us: u64) {
        self.counts[BOUNDS_MS.partition_point(|ms| ms * 1_000 < us)] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ModelTotals {
    completed: u64,
    failed: u64,
    retries: u64,
    duration_ms: u64,
    waited_ms: u64,
    cost: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct TypeTotals {
    outcomes: BTreeMap<String, u64>,
    retries: u64,
    #[serde(default)]
    warned: u64,
    #[serde(default)]
    reused: u64,
    duration: Times,
    run: Times,
    wait: Times,
    /// The empty name holds the steps and costs that have no model.
    models: BTreeMap<String, ModelTotals>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct TenantTotals {
    types: BTreeMap<String, TypeTotals>,
    model_count: usize,
    units: BTreeSet<String>,
}

type Table = BTreeMap<String, TenantTotals>;

/// The fields of a step's notes that are counted.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Notes {
    model: String,
    retries: u64,
    duration_ms: u64,
    waited_ms: u64,
}

impl Notes {
    fn parse(json: &[u8]) -> Self {
        let mut notes: Self = serde_json::from_slice(json).unwrap_or_default();
        if let Some((end, _)) = notes.model.char_indices().nth(MODEL_CHARS_MAX) {
            notes.model.truncate(end);
        }
        notes
    }
}

/// Returns the entry with this name. A new name gets the entry [`OTHER`] unless `has_room` is set.
fn entry<'a, T: Default>(map: &'a mut BTreeMap<String, T>, name: &str, has_room: bool) -> &'a mut T {
    if map.contains_key(name) {
        return map.get_mut(name).expect("the name was found above");
    }
    map.entry(if has_room { name } else { OTHER }.to_owned()).or_default()
}

/// Adds measurements to a table. Consecutive ones usually have the same tenant and task type, and then share one lookup.
fn add_all<'a>(table: &mut Table, usages: impl Iterator<Item = &'a Usage>) {
    let mut usages = usages.peekable();
    while let Some(first) = usages.next() {
        let has_room = table.len() < TENANTS_MAX;
        let TenantTotals { types, model_count, units } = entry(table, &first.kind.tenant, has_room);
        let has_room = types.len() < TYPES_MAX;
        let totals = entry(types, &first.kind.task_type, has_room);
        add(totals, model_count, units, &first.measure);
        while let Some(next) = usages.next_if(|next| next.kind == first.kind) {
            add(totals, model_count, units, &next.measure);
        }
    }
}

/// Adds one measurement to the totals of a task type. `model_count` and `units` belong to the type's tenant.
fn add(totals: &mut TypeTotals, model_count: &mut usize, units: &mut BTreeSet<String>, measure: &Measure) {
    let (success, cost, notes): (Option<bool>, &[Amount], Notes) = match measure {
        Measure::Waited { us } => return totals.wait.record(*us),
        Measure::Ran { us } => return totals.run.record(*us),
        Measure::Warned => {
            totals.warned += 1;
            return;
        }
        Measure::Reused => {
            totals.reused += 1;
            return;
        }
        Measure::Retried => {
            totals.retries += 1;
            return;
        }
        Measure::Ended { status, us } => {
            *entry(&mut totals.outcomes, status.name(), true) += 1;
            return totals.duration.record(*us);
        }
        Measure::Cost(cost) => (None, cost, Notes::default()),
        Measure::Step(step) => (step.success, &step.cost, Notes::parse(&step.notes)),
    };
    let is_named = !notes.model.is_empty();
    let has_room = !is_named || *model_count < MODELS_MAX;
    *model_count += usize::from(is_named && has_room && !totals.models.contains_key(&notes.model));
    let model = entry(&mut totals.models, &notes.model, has_room);
    if let Some(success) = success {
        model.completed += u64::from(success);
        model.failed += u64::from(!success);
        model.retries = model.retries.saturating_add(notes.retries);
        model.duration_ms = model.duration_ms.saturating_add(notes.duration_ms);
        model.waited_ms = model.waited_ms.saturating_add(notes.waited_ms);
    }
    for Amount { name, amount } in cost {
        let is_standard = name == "tokens" || name == "money";
        if !is_standard && units.len() < UNITS_MAX {
            units.insert(name.clone());
        }
        let sum = entry(&mut model.cost, name, is_standard || units.contains(name));
        *sum = sum.saturating_add(*amount);
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Today {
    /// Days since 1970, by the wall time of the log.
    day: u64,
    /// The revision up to which commands have been counted.
    revision: u64,
    /// True if this node did not apply some of the day's entries, for example because it received a snapshot.
    is_partial: bool,
    tenants: Table,
}

impl Today {
    fn advance(&mut self, wall_us: u64) {
        if wall_us / DAY_US > self.day {
            *self = Self { day: wall_us / DAY_US, revision: self.revision, ..Self::default() };
        }
    }
}

/// The totals. The apply thread writes them and any thread can read them.
#[derive(Debug, Default)]
pub struct UsageTotals {
    exported: Mutex<Table>,
    today: Mutex<Today>,
}

impl UsageTotals {
    /// Counts a batch that ends at `revision`. `led_term` is the latest term that this process has led, or 0.
    pub fn observe(&self, signals: &[Signal], revision: u64, led_term: u64) {
        let usages = signals.iter().filter_map(|signal| if let Signal::Usage(usage) = signal { Some(usage) } else { None });
        if led_term != 0 {
            add_all(&mut self.exported.lock(), usages.clone().filter(|usage| usage.term == led_term));
        }
        let mut today = self.today.lock();
        let counted = today.revision;
        let mut new = usages.filter(|usage| usage.revision > counted).peekable();
        while let Some(first) = new.peek() {
            today.advance(first.wall_us);
            let day = today.day;
            add_all(&mut today.tenants, std::iter::from_fn(|| new.next_if(|usage| usage.wall_us / DAY_US <= day)));
        }
        today.revision = today.revision.max(revision);
    }

    /// Notes that a state was loaded. The commands between the counted revision and the state's will never be applied here.
    pub fn loaded(&self, revision: u64, wall_us: u64) {
        let mut today = self.today.lock();
        if revision > today.revision {
            today.advance(wall_us);
            (today.revision, today.is_partial) = (revision, true);
        }
    }

    /// Starts from zero, because this node now belongs to a new cluster.
    pub fn reset(&self) {
        *self.today.lock() = Today::default();
    }

    /// Reads the saved totals. If the file is missing or unreadable, [`UsageTotals::loaded`] marks the day as partial.
    pub fn restore(&self, directory: &Path) {
        let saved = std::fs::read(directory.join(FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        *self.today.lock() = saved.unwrap_or_default();
    }

    /// Saves today's totals without syncing them.
    pub fn save(&self, directory: &Path) -> std::io::Result<()> {
        let json = serde_json::to_vec(&*self.today.lock())?;
        let unfinished = directory.join(format!("{FILE}.new"));
        std::fs::write(&unfinished, json)?;
        std::fs::rename(unfinished, directory.join(FILE))
    }

    /// Returns `{bounds_ms, tenants}` for Prometheus or, given a tenant, `{day, is_partial, types}` for its current day.
    pub fn json(&self, tenant: Option<&str>) -> serde_json::Result<Vec<u8>> {
        #[derive(Serialize)]
        struct Exported<'a> {
            bounds_ms: &'a [u64],
            tenants: Table,
        }
        let Some(tenant) = tenant else {
            let tenants = self.exported.lock().clone();
            return serde_json::to_vec(&Exported { bounds_ms: &BOUNDS_MS, tenants });
        };
        let today = self.today.lock();
        let found = today.tenants.get(tenant);
        let is_partial = today.is_partial || (found.is_none() && today.tenants.len() > TENANTS_MAX);
        let (day, types) = (today.day, found.map(|found| found.types.clone()).unwrap_or_default());
        drop(today);
        serde_json::to_vec(&serde_json::json!({"day": day, "is_partial": is_partial, "types": types}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retried(tenant: &str, task_type: &str, term: u64, revision: u64, wall_us: u64) -> Signal {
        let kind = machine::TaskKind { tenant: tenant.to_owned(), task_type: task_type.to_owned() }.into();
        Signal::Usage(Usage { kind, term, revision, wall_us, measure: Measure::Retried })
    }

    #[test]
    fn a_replayed_entry_and_another_leaders_entry_are_not_counted_again() {
        let totals = UsageTotals::default();
        totals.observe(&[retried("a", "t", 1, 1, 0)], 1, 0);
        totals.observe(&[retried("a", "t", 1, 1, 0), retried("a", "t", 2, 2, 0)], 2, 2);
        assert_eq!(totals.exported.lock()["a"].types["t"].retries, 1);
        assert_eq!(totals.today.lock().tenants["a"].types["t"].retries, 2);
    }

    #[test]
    fn a_gap_makes_only_its_own_day_partial() {
        let totals = UsageTotals::default();
        totals.loaded(5, DAY_US);
        totals.observe(&[retried("a", "t", 1, 6, DAY_US)], 6, 0);
        assert!(totals.today.lock().is_partial);
        totals.observe(&[retried("a", "t", 1, 7, 2 * DAY_US)], 7, 0);
        let today = totals.today.lock();
        assert_eq!((today.is_partial, today.tenants["a"].types["t"].retries), (false, 1));
    }

    #[test]
    fn a_batch_that_spans_midnight_counts_only_the_new_day() {
        let totals = UsageTotals::default();
        totals.observe(&[DAY_US - 1, DAY_US, DAY_US + 1].map(|wall_us| retried("a", "t", 1, 1, wall_us)), 1, 1);
        assert_eq!(totals.today.lock().tenants["a"].types["t"].retries, 2);
        assert_eq!(totals.exported.lock()["a"].types["t"].retries, 3);
    }

    #[test]
    fn a_tenant_with_many_types_does_not_use_up_the_names_of_another() {
        let totals = UsageTotals::default();
        let mut signals: Vec<Signal> = (0..TYPES_MAX + 7).map(|number| retried("a", &number.to_string(), 1, 1, 0)).collect();
        signals.push(retried("b", "t", 1, 1, 0));
        totals.observe(&signals, 1, 1);
        let table = totals.exported.lock();
        assert_eq!((table["a"].types.len(), table["a"].types[OTHER].retries), (TYPES_MAX + 1, 7));
        assert_eq!(table["b"].types["t"].retries, 1);
    }
}
