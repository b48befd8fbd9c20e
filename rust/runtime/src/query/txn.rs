//! Renders transactions for `/cluster/raft-log`. Each operation is shown like the equivalent standalone command.

use codec::command::{Body, Txn, TxnCondition, TxnOperation, TxnStep, TxnSubject};

use super::commands;
use super::json::{self, Object};

pub(super) fn write(object: &mut Object<'_>, txn: &Txn) {
    object.text("tenant", &txn.tenant);
    object.text_or_null("idempotency_key", &txn.idempotency_key);
    json::array(object.value("if"), &txn.conditions, condition);
    json::array(object.value("then"), &txn.then, operation);
    json::array(object.value("else"), &txn.otherwise, operation);
}

fn condition(out: &mut Vec<u8>, condition: &TxnCondition) {
    let mut object = Object::new(out);
    match &condition.subject {
        Some(TxnSubject::Key(name)) => object.text("key", name),
        Some(TxnSubject::Task(id)) => object.id("task", id),
        Some(TxnSubject::Lock(name)) => object.text("lock", name),
        Some(TxnSubject::Budget(id)) => object.text("budget", id),
        None => {}
    }
    object.text("field", &condition.field);
    object.text("op", condition.comparison().name());
    object.raw("value", &condition.value);
    object.end();
}

fn operation(out: &mut Vec<u8>, operation: &TxnOperation) {
    let mut object = Object::new(out);
    if let Some(step) = &operation.step {
        object.text("type", step.name());
        let data = object.value("data");
        match step.clone() {
            TxnStep::Put(c) => commands::write(data, &Body::PutKey(c)),
            TxnStep::Delete(c) => commands::write(data, &Body::DeleteKey(c)),
            TxnStep::Get(c) => {
                let mut object = Object::new(data);
                object.text("key", &c.key);
                object.end();
            }
            TxnStep::Submit(c) => commands::write(data, &Body::Submit(c)),
            TxnStep::Cancel(c) => commands::write(data, &Body::Cancel(c)),
            TxnStep::Complete(c) => commands::write(data, &Body::Complete(c)),
            TxnStep::Acquire(c) => commands::write(data, &Body::AcquireLock(c)),
            TxnStep::Release(c) => commands::write(data, &Body::ReleaseLock(c)),
            TxnStep::Reserve(c) => commands::write(data, &Body::Spend(c)),
        }
    }
    object.end();
}
