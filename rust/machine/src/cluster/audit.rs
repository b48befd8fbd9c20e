//! The audit log, which has one row for each request that needs operator rights. Rows are kept until retention deletes them.

use codec::command::Audit;
use codec::row::{self, AuditRow, Cf, SharedKind, index, key};
use codec::{Outcome, Refusal};

use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::NAME_BYTES_MAX;
use crate::core::state_context::StateContext;
use crate::tasks::attempts::cut;

impl StateContext<'_> {
    pub(crate) fn audit(&mut self, command: &Audit) -> ApplyResult<Outcome> {
        if command.action.is_empty() {
            return refuse(Refusal::Invalid, "/action", "says what was done");
        }
        let text = |text: &str| cut(text, NAME_BYTES_MAX);
        let row = AuditRow {
            tenant: text(&command.tenant),
            by: text(&command.by),
            action: text(&command.action),
            subject: text(&command.subject),
            detail: text(&command.detail),
            wall_us: self.wall_us,
            revision: self.revision,
        };
        let name = key::audit(self.revision);
        self.write(Cf::Index, index::by_audit_age(self.wall_us, &name), Some(Vec::new()), None);
        self.write_unlisted(SharedKind::Audit, &name, Some(row::encode(&row)))?;
        self.counters.audits += 1;
        Ok(Outcome::accepted(self.revision))
    }

    pub(crate) fn forget_audit(&mut self, name: &[u8]) -> ApplyResult {
        let row_key = key::shared(SharedKind::Audit, name);
        let Some(row) = self.view.decode::<AuditRow>(Cf::Key, &row_key)? else { return Ok(()) };
        if self.forgotten_audits.insert(name.to_vec()) {
            self.write(Cf::Index, index::by_audit_age(row.wall_us, name), None, None);
            self.write_unlisted(SharedKind::Audit, name, None)?;
            self.counters.audits -= 1;
        }
        Ok(())
    }
}
