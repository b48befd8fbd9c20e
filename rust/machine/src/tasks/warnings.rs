//! Warnings, which notify a task's owner that its result may be wrong, without stopping the task.

use codec::TaskId;
use codec::command::Warning;
use codec::row::{self, EventKind, ValueKind, WarningsRow, key};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::{NAME_BYTES_MAX, WARNING_BYTES_MAX, WARNINGS_MAX};
use crate::core::values::decoded;
use crate::tasks::attempts::cut;

impl ApplyContext<'_> {
    /// Attaches one warning to a task. See [`ApplyContext::add_warnings`].
    pub(crate) fn warn(&mut self, id: TaskId, code: &str, message: &str) -> ApplyResult {
        self.add_warnings(id, &[Warning { code: code.into(), message: message.into() }])
    }

    /// Attaches the warnings that the task does not already have, up to [`WARNINGS_MAX`]. Does nothing before machine version 7.
    pub(crate) fn add_warnings(&mut self, id: TaskId, warnings: &[Warning]) -> ApplyResult {
        if warnings.is_empty() || !self.state.knows_journal() {
            return Ok(());
        }
        let key = key::value(id, ValueKind::Warnings, 0);
        let before = self.state.read_value(&key)?;
        let mut stored: WarningsRow = before.as_deref().map(decoded).transpose()?.unwrap_or_default();
        let count_before = stored.warnings.len();
        for Warning { code, message } in warnings {
            let warning = Warning { code: cut(code, NAME_BYTES_MAX), message: cut(message, WARNING_BYTES_MAX) };
            if stored.warnings.len() < WARNINGS_MAX && !stored.warnings.contains(&warning) {
                stored.warnings.push(warning);
            }
        }
        if stored.warnings.len() == count_before {
            return Ok(());
        }
        self.state.write_value(key, before.as_deref(), Some(row::encode(&stored)));
        if count_before == 0 {
            self.measure(id, crate::Measure::Warned)?;
        }
        let row = self.task(id)?;
        row.has_warnings = true;
        // A task that is still being created has no status yet, so do not emit an event for the warning. Its first event follows
        // when it gets a status.
        if row.timeline.is_empty() {
            return Ok(());
        }
        self.emit_event(id, EventKind::TaskProgressed)
    }
}
