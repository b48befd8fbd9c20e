//! Counts the consecutive failed attempts of each task type, for the `task_failures` alert.
//!
//! Every node counts as it applies entries, so a new leader already has the counts. A restarted node starts from zero.

use std::collections::HashMap;

use codec::TaskId;
use machine::Signal;
use parking_lot::Mutex;

/// Maximum number of failing task types tracked per tenant. At the limit, a new type replaces the type with the fewest failures.
const TENANT_TYPES_MAX: usize = 64;
const TYPES_MAX: usize = 1_024;

/// A tenant's task type whose most recent attempts have all failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailingType {
    pub tenant: String,
    pub task_type: String,
    pub attempts: u64,
    pub last_cluster_us: u64,
}

/// The failure counts. The apply thread writes them and any thread can read them.
#[derive(Debug, Default)]
pub struct Failures {
    /// Keyed by task type, with one entry per tenant. A successful attempt, the usual case, costs only one lookup.
    by_type: Mutex<HashMap<String, Vec<FailingType>>>,
}

impl Failures {
    pub fn observe(&self, signals: &[Signal], cluster_us: u64, tenant_of: impl Fn(TaskId) -> Option<String>) {
        let mut by_type = self.by_type.lock();
        for signal in signals {
            let Signal::Freed { task, kind, success: Some(success), .. } = signal else { continue };
            let task_type = &kind.task_type;
            if *success && !by_type.contains_key(task_type) {
                continue;
            }
            let Some(tenant) = tenant_of(*task) else { continue };
            let before = take(&mut by_type, &tenant, task_type);
            if *success {
                continue;
            }
            if before.is_none() {
                make_room(&mut by_type, &tenant);
            }
            let attempts = before.map_or(1, |before| before.attempts + 1);
            let failing = FailingType { tenant, task_type: task_type.clone(), attempts, last_cluster_us: cluster_us };
            by_type.entry(task_type.clone()).or_default().push(failing);
        }
    }

    pub fn list(&self) -> Vec<FailingType> {
        self.by_type.lock().values().flatten().cloned().collect()
    }
}

fn take(by_type: &mut HashMap<String, Vec<FailingType>>, tenant: &str, task_type: &str) -> Option<FailingType> {
    let tenants = by_type.get_mut(task_type)?;
    let found = tenants.swap_remove(tenants.iter().position(|one| one.tenant == tenant)?);
    if tenants.is_empty() {
        by_type.remove(task_type);
    }
    Some(found)
}

fn make_room(by_type: &mut HashMap<String, Vec<FailingType>>, tenant: &str) {
    let all = || by_type.values().flatten();
    let own_is_full = all().filter(|one| one.tenant == tenant).count() >= TENANT_TYPES_MAX;
    if !own_is_full && all().count() < TYPES_MAX {
        return;
    }
    let least = all().filter(|one| !own_is_full || one.tenant == tenant).min_by_key(|one| (one.attempts, one.last_cluster_us));
    if let Some(least) = least.cloned() {
        take(by_type, &least.tenant, &least.task_type);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a finished attempt. The first byte of the task id serves as the tenant.
    fn end(failures: &Failures, tenant: u8, task_type: &str, success: Option<bool>) {
        let signal = Signal::Freed {
            cause: machine::EndCause::Other,
            task: TaskId([tenant; 16]),
            agent: "a".into(),
            started: true,
            run_us: 1,
            success,
            kind: machine::TaskKind { tenant: tenant.to_string(), task_type: task_type.to_owned() }.into(),
            size_hint: 0,
            quality_bp: None,
        };
        failures.observe(&[signal], 7, |task| Some(task.0[0].to_string()));
    }

    #[test]
    fn only_a_success_of_the_same_tenant_resets_the_failure_count() {
        let failures = Failures::default();
        for (tenant, success) in [(1, Some(false)), (2, Some(true)), (1, None), (1, Some(false))] {
            end(&failures, tenant, "t", success);
        }
        assert_eq!(failures.list(), [FailingType { tenant: "1".into(), task_type: "t".into(), attempts: 2, last_cluster_us: 7 }]);
        end(&failures, 1, "t", Some(true));
        assert_eq!(failures.list(), []);
    }

    #[test]
    fn a_tenant_with_many_types_does_not_displace_another() {
        let failures = Failures::default();
        end(&failures, 1, "t", Some(false));
        (0..2 * TYPES_MAX).for_each(|number| end(&failures, 2, &number.to_string(), Some(false)));
        let listed = failures.list();
        assert_eq!((listed.len(), listed.iter().filter(|one| one.tenant == "1").count()), (TENANT_TYPES_MAX + 1, 1));
    }
}
