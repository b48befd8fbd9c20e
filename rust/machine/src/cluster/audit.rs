//! The audit log, which has one row for each request that needs operator rights. Rows are kept until retention deletes them.

use codec::command::Audit;
use codec::row::{self, AuditOutcome, AuditRow, Cf, SharedKind, index, key};
use codec::{Command, Outcome, Refusal};

use crate::ProposerLookup;
use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits::NAME_BYTES_MAX;
use crate::core::state_context::StateContext;
use crate::tasks::attempts::cut;

impl StateContext<'_> {
    pub(crate) fn audit(&mut self, command: &Audit, envelope: &Command) -> ApplyResult<Outcome> {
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
            person: text(&command.person),
            outcome: command.commands.map_or(AuditOutcome::Unknown, |count| self.outcome_before(envelope, count)) as i32,
        };
        let name = key::audit(self.revision);
        self.write(Cf::Index, index::by_audit_age(self.wall_us, &name), Some(Vec::new()), None);
        self.write_unlisted(SharedKind::Audit, &name, Some(row::encode(&row)))?;
        self.counters.audits += 1;
        Ok(Outcome::accepted(self.revision))
    }

    /// Returns the combined outcome of the audited request's commands, which are the `count` commands that directly precede
    /// `audit` in the same client proposer.
    fn outcome_before(&self, audit: &Command, count: u32) -> AuditOutcome {
        let mut summary = AuditOutcome::Started;
        for sequence in audit.sequence.saturating_sub(count.into())..audit.sequence {
            let ProposerLookup::Known(outcome) = self.machine.proposer_outcome(audit.proposer, sequence) else {
                return AuditOutcome::Unknown;
            };
            let own = if outcome.refusal() == Refusal::None { AuditOutcome::Accepted } else { AuditOutcome::Rejected };
            summary = if summary == AuditOutcome::Started || summary == own { own } else { AuditOutcome::PartlyAccepted };
        }
        summary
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
