//! Idempotency keys. A request retried with the same key gets its original outcome, until retention deletes the key.

use codec::row::{self, Cf, IdempotencyRow, key};
use codec::{Outcome, Refusal};

use crate::core::apply_context::{ApplyResult, refuse};
use crate::core::limits;
use crate::core::state_context::StateContext;

impl StateContext<'_> {
    /// Returns the outcome of an earlier request with this idempotency key. Rejects the command if the bodies differ.
    pub(crate) fn replay_of_key(
        &mut self,
        tenant: &str,
        idempotency_key: &str,
        body_hash: &[u8],
    ) -> ApplyResult<Option<Outcome>> {
        if idempotency_key.is_empty() {
            return Ok(None);
        }
        if idempotency_key.len() > limits::KEY_BYTES_MAX {
            return refuse(Refusal::Invalid, "/idempotency_key", format!("at most {} bytes", limits::KEY_BYTES_MAX));
        }
        let row_key = key::tenant_scoped(tenant, idempotency_key);
        let Some(row) = self.view.decode::<IdempotencyRow>(Cf::Idempotency, &row_key)? else { return Ok(None) };
        if row.body_hash != body_hash {
            return refuse(Refusal::IdempotencyMismatch, "", "the idempotency key was used with another body");
        }
        Ok(Some(Outcome { replayed: true, ..row.outcome.unwrap_or_default() }))
    }

    /// Returns the outcome of an earlier request, if it is still stored and that request had the same body.
    pub(crate) fn outcome_of_request(
        &self,
        tenant: &str,
        idempotency_key: &str,
        body_hash: &[u8],
    ) -> ApplyResult<Option<Outcome>> {
        let row = self.view.decode::<IdempotencyRow>(Cf::Idempotency, &key::tenant_scoped(tenant, idempotency_key))?;
        Ok(row.filter(|row| row.body_hash == body_hash).map(|row| Outcome { replayed: true, ..row.outcome.unwrap_or_default() }))
    }

    pub(crate) fn save_key(&mut self, tenant: &str, idempotency_key: &str, body_hash: &[u8], outcome: &Outcome) {
        if idempotency_key.is_empty() {
            return;
        }
        let row =
            IdempotencyRow { body_hash: body_hash.to_vec(), outcome: Some(outcome.clone()), created_cluster_us: self.cluster_us };
        self.write_idempotency(key::tenant_scoped(tenant, idempotency_key), &row);
    }

    fn write_idempotency(&mut self, key: Vec<u8>, row: &IdempotencyRow) {
        let index = row::index::by_key_age(row.created_cluster_us, &key);
        self.write(Cf::Index, index, Some(Vec::new()), None);
        self.write(Cf::Idempotency, key, Some(row::encode(row)), None);
        self.counters.idempotency_rows += 1;
    }
}
