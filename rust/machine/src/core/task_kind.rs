//! Shares one copy of a tenant's and a task type's name among all signals and records that mention them.

use std::sync::Arc;

use codec::row::TaskRow;

/// Number of kinds that are kept for reuse. They are searched one by one.
const RECENT_MAX: usize = 8;

/// The tenant and the type of a task.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TaskKind {
    pub tenant: String,
    pub task_type: String,
}

/// The kinds that were created last, oldest first.
#[derive(Default)]
pub(crate) struct RecentKinds(Vec<Arc<TaskKind>>);

impl RecentKinds {
    /// Returns the kind of a task.
    pub(crate) fn of(&mut self, row: &TaskRow) -> Arc<TaskKind> {
        if let Some(kind) = self.0.iter().rfind(|kind| kind.task_type == row.task_type && kind.tenant == row.tenant) {
            return Arc::clone(kind);
        }
        if self.0.len() == RECENT_MAX {
            self.0.remove(0);
        }
        let kind = Arc::new(TaskKind { tenant: row.tenant.clone(), task_type: row.task_type.clone() });
        self.0.push(Arc::clone(&kind));
        kind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_gets_its_own_names_and_equal_names_are_shared() {
        let mut kinds = RecentKinds::default();
        for n in 0..4 * RECENT_MAX {
            let row = TaskRow { tenant: (n % 2).to_string(), task_type: (n / 2).to_string(), ..TaskRow::default() };
            let kind = kinds.of(&row);
            assert_eq!((&kind.tenant, &kind.task_type), (&row.tenant, &row.task_type));
            assert!(Arc::ptr_eq(&kind, &kinds.of(&row)));
        }
        assert_eq!(kinds.0.len(), RECENT_MAX);
    }
}
