//! Transactions, which apply several operations atomically as one command.
//!
//! Each operation is an ordinary command and sees the effects of the operations before it. If one is rejected, the whole
//! transaction is rejected, and the outcome identifies that operation. [`ApplyContext::operate`] has one match arm for each
//! supported operation, and [`ApplyContext::field_of`] has one for each subject of a condition.

use std::cmp::Ordering;

use codec::command::{Comparison, Txn, TxnCondition, TxnOperation, TxnStep, TxnSubject, WhenBusy};
use codec::{Outcome, Refusal, TaskId};
use serde_json::Value;

use crate::core::apply_context::{ApplyContext, ApplyResult, Stop, refuse, refuse_for};
use crate::core::limits::{TXN_COMPARED_BYTES_MAX, TXN_OPERATIONS_MAX, TXN_READ_BYTES_MAX};
use crate::state::entities::{check_tenant, entity_name};
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    pub(crate) fn transaction(&mut self, command: &Txn) -> ApplyResult<Outcome> {
        check_tenant(&command.tenant)?;
        if let Some(outcome) = self.state.replay_of_key(&command.tenant, &command.idempotency_key, &command.body_hash)? {
            return Ok(outcome);
        }
        let sides = [("/if", command.conditions.len()), ("/then", command.then.len()), ("/else", command.otherwise.len())];
        if let Some((side, _)) = sides.into_iter().find(|(_, length)| *length > TXN_OPERATIONS_MAX) {
            return refuse(Refusal::Invalid, side, format!("at most {TXN_OPERATIONS_MAX}"));
        }
        let mut succeeded = true;
        for (at, condition) in command.conditions.iter().enumerate() {
            // Evaluate every condition without short-circuiting, so that an invalid one is always rejected.
            succeeded &= self.holds(&command.tenant, condition).map_err(|stop| located(stop, "/if", at, 0))?;
        }
        let (side, operations) = if succeeded { ("/then", &command.then) } else { ("/else", &command.otherwise) };
        if let Some(outcome) = self.check_writes(command, operations)? {
            return Ok(outcome);
        }
        self.state.view.read_own_writes();
        let (mut results, mut read_bytes) = (Vec::with_capacity(operations.len()), 0);
        for (at, operation) in operations.iter().enumerate() {
            let result = self.operate(operation).and_then(|result| {
                read_bytes += result.value.len();
                if read_bytes > TXN_READ_BYTES_MAX {
                    let detail = format!("a transaction reads at most {TXN_READ_BYTES_MAX} bytes of values");
                    return refuse(Refusal::TransactionTooLarge, "", detail);
                }
                Ok(result)
            });
            results.push(result.map_err(|stop| located(stop, side, at, at + 1))?);
        }
        if self.state.replay_of_key(&command.tenant, &command.idempotency_key, &command.body_hash)?.is_some() {
            return refuse(Refusal::Invalid, side, "an operation has the transaction's own idempotency key");
        }
        self.note_writes(command, operations)?;
        let outcome = Outcome { succeeded, results, ..Outcome::accepted(self.state.revision) };
        self.state.save_key(&command.tenant, &command.idempotency_key, &command.body_hash, &outcome);
        Ok(outcome)
    }

    fn operate(&mut self, operation: &TxnOperation) -> ApplyResult<Outcome> {
        match &operation.step {
            Some(TxnStep::Put(c)) => self.state.put_key(c),
            Some(TxnStep::Delete(c)) => self.state.delete_key(c),
            Some(TxnStep::Get(c)) => self.state.get_key(c),
            Some(TxnStep::Submit(c)) => match c.turn.as_ref().map(|turn| turn.when_busy()) {
                Some(policy @ (WhenBusy::Interrupt | WhenBusy::Replace)) => {
                    refuse_for(Refusal::Invalid, "/when_busy", "policy_in_transaction", &[&policy.name()])
                }
                _ => self.submit(c),
            },
            Some(TxnStep::Cancel(c)) => self.cancel(c),
            Some(TxnStep::Complete(c)) => match self.complete(c)? {
                stale if !stale.conflict.is_empty() => {
                    refuse(Refusal::Conflict, "/read_revisions", "a key has changed since it was read")
                }
                done => Ok(done),
            },
            Some(TxnStep::Acquire(c)) if c.wait_ms > 0 => refuse(Refusal::Invalid, "/wait_ms", "a transaction does not wait"),
            Some(TxnStep::Acquire(c)) => match self.acquire_lock(c)? {
                // `acquire_lock` returns a deadlock rejection as `Ok`, so that its conflict record is saved. Convert it to an
                // error here, so that the whole transaction is rolled back.
                refused if !refused.is_accepted() => Err(Stop::Refused(Box::new(refused))),
                held => Ok(held),
            },
            Some(TxnStep::Release(c)) => self.state.release_lock(c),
            Some(TxnStep::Reserve(c)) => self.spend(c),
            None => refuse(Refusal::Invalid, "", "an operation of a kind unknown to this release"),
        }
    }

    fn holds(&mut self, tenant: &str, condition: &TxnCondition) -> ApplyResult<bool> {
        let Ok(wanted) = serde_json::from_slice::<Value>(&condition.value) else {
            return refuse(Refusal::Invalid, "/value", "not JSON, or nested too deep");
        };
        let Some(found) = self.field_of(tenant, condition)? else {
            return refuse(Refusal::Invalid, "/field", "there is no such field");
        };
        let comparison = condition.comparison();
        let wanted_order = match comparison {
            Comparison::Equal => return Ok(found == wanted),
            Comparison::NotEqual => return Ok(found != wanted),
            Comparison::Less => Ordering::Less,
            Comparison::Greater => Ordering::Greater,
        };
        if order(&wanted, &wanted).is_none() {
            return refuse(Refusal::Invalid, "/value", "only integers and texts have an order");
        }
        Ok(order(&found, &wanted) == Some(wanted_order))
    }

    /// Returns the value that a condition compares, or `None` if the subject has no such field. A missing subject has revision 0.
    fn field_of(&mut self, tenant: &str, condition: &TxnCondition) -> ApplyResult<Option<Value>> {
        match &condition.subject {
            Some(TxnSubject::Key(name)) => self.field_of_key(tenant, name, &condition.field),
            Some(TxnSubject::Task(id)) => self.field_of_task(id, &condition.field),
            Some(TxnSubject::Lock(name)) => self.field_of_lock(tenant, name, &condition.field),
            Some(TxnSubject::Budget(id)) => self.field_of_budget(tenant, id, &condition.field),
            None => refuse(Refusal::Invalid, "", "a condition on something unknown to this release"),
        }
    }

    fn field_of_key(&self, tenant: &str, name: &str, field: &str) -> ApplyResult<Option<Value>> {
        let row = self.state.find_key(tenant, name)?.map(|found| found.row).unwrap_or_default();
        Ok(Some(match field {
            "revision" => row.revision.into(),
            "create_revision" => row.create_revision.into(),
            "version" => row.version.into(),
            "lease" => text_or_null(&row.lease),
            "value" if row.revision == 0 => Value::Null,
            "value" if row.value.len() > TXN_COMPARED_BYTES_MAX => {
                let detail = format!("a value of more than {TXN_COMPARED_BYTES_MAX} bytes is compared by its revision");
                return refuse(Refusal::TransactionTooLarge, "/field", detail);
            }
            // The HTTP layer has already validated the JSON. A value nested too deeply for this parser is treated as null.
            "value" => serde_json::from_slice(&row.value).unwrap_or_default(),
            _ => return Ok(None),
        }))
    }

    fn field_of_task(&mut self, id: &[u8], field: &str) -> ApplyResult<Option<Value>> {
        let Ok(id) = TaskId::from_slice(id) else { return refuse(Refusal::Invalid, "/task", "a task id has 16 bytes") };
        let row = self.find_task(id)?.map(|edit| &edit.row);
        let number = |number: Option<u64>| Value::from(number.unwrap_or(0));
        Ok(Some(match field {
            "status" => row.map_or(Value::Null, |row| status_of(row).name().into()),
            "revision" => number(row.map(|row| row.revision)),
            "epoch" => number(row.map(|row| row.epoch.into())),
            "retry_count" => number(row.map(|row| row.retry_count.into())),
            "priority" => row.map_or(Value::Null, |row| row.priority.into()),
            "assigned_agent_id" => row.map_or(Value::Null, |row| text_or_null(&row.assigned_agent_id)),
            _ => return Ok(None),
        }))
    }

    /// Returns a field of a lock for a condition. For a shared lock, the first holder is used.
    fn field_of_lock(&self, tenant: &str, name: &str, field: &str) -> ApplyResult<Option<Value>> {
        let (revision, hold) = self.state.first_hold(tenant, name)?;
        let owner = hold.as_ref().and_then(|hold| hold.owner.as_ref());
        let task = owner.and_then(|owner| TaskId::from_slice(&owner.task_id).ok());
        Ok(Some(match field {
            "revision" => revision.into(),
            "token" => hold.as_ref().map_or(0, |hold| hold.token).into(),
            "owner" => owner.map_or(Value::Null, |owner| text_or_null(&owner.name)),
            "task_id" => task.map_or(Value::Null, |id| id.to_string().into()),
            _ => return Ok(None),
        }))
    }

    /// Returns a field of a budget for a condition: `revision`, `version`, or a per-unit figure such as `tokens.left`. The value
    /// is null for a unit that the budget does not have.
    fn field_of_budget(&self, tenant: &str, id: &str, field: &str) -> ApplyResult<Option<Value>> {
        entity_name(tenant, "", id)?;
        let row = self.state.named_budget(tenant, id).unwrap_or_default();
        let (unit, number) = match (field, field.rsplit_once('.')) {
            ("revision", _) => return Ok(Some(row.revision.into())),
            ("version", _) => return Ok(Some(row.version.into())),
            (_, Some((unit, number))) => (row.units.iter().find(|known| known.name == unit), number),
            _ => return Ok(None),
        };
        let number = match number {
            "limit" => unit.map(|unit| unit.limit.into()),
            "reserved" => unit.map(|unit| unit.reserved.into()),
            "spent" => unit.map(|unit| unit.spent.into()),
            // Limits and costs are capped at `AMOUNT_MAX`, so in practice the amount that is left fits in an `i64`.
            "left" => unit.map(|unit| i64::try_from(unit.left()).unwrap_or(i64::MIN).into()),
            _ => return Ok(None),
        };
        Ok(Some(number.unwrap_or(Value::Null)))
    }
}

fn text_or_null(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { text.into() }
}

/// Compares two integers or two strings. Returns `None` for any other combination.
fn order(left: &Value, right: &Value) -> Option<Ordering> {
    let integer = |value: &Value| value.as_i64().map(i128::from).or_else(|| value.as_u64().map(i128::from));
    match (left, right) {
        (Value::Number(_), Value::Number(_)) => Some(integer(left)?.cmp(&integer(right)?)),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        _ => None,
    }
}

/// Adds the position of the failed condition or operation to a transaction's rejection.
fn located(stop: Stop, side: &str, at: usize, operation: usize) -> Stop {
    match stop {
        Stop::Refused(outcome) => {
            let field = format!("{side}/{at}{}", outcome.field);
            Stop::Refused(Box::new(Outcome { field, operation: operation as u32, ..*outcome }))
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_integers_and_strings_are_ordered() {
        assert_eq!(order(&json!(-1), &json!(u64::MAX)), Some(Ordering::Less));
        assert_eq!(order(&json!("b"), &json!("a")), Some(Ordering::Greater));
        for (left, right) in [(json!(1.5), json!(2)), (json!("1"), json!(1)), (json!(null), json!(1)), (json!([1]), json!([2]))] {
            assert_eq!(order(&left, &right), None, "{left} {right}");
        }
    }
}
