//! Checks that an idempotency key always maps to the same task ids. A repeated submit or expansion must create no new task and
//! must return the original ids.

use std::collections::BTreeMap;

use codec::command::Body;
use codec::row::EventKind;

use super::replay::Executed;
use super::{Check, broken};

#[derive(Default)]
pub struct Dedup {
    ids: BTreeMap<String, Vec<Vec<u8>>>,
}

impl Dedup {
    pub fn command(&mut self, executed: &Executed) -> Check {
        let key = match &executed.command.body {
            Some(Body::Submit(submit)) => &submit.idempotency_key,
            Some(Body::Expand(expand)) => &expand.idempotency_key,
            _ => return Ok(()),
        };
        if key.is_empty() || !executed.outcome.is_accepted() {
            return Ok(());
        }
        let made = executed.events.iter().any(|e| e.kind == EventKind::TaskSubmitted as i32);
        let answered = &executed.outcome.task_ids;
        match self.ids.get(key) {
            None => {
                self.ids.insert(key.clone(), answered.clone());
                Ok(())
            }
            Some(first) if made || first != answered => {
                let text = format!(
                    "idempotency key {key} got different tasks at revision {} (new task created: {made})",
                    executed.revision
                );
                broken("a dedup key maps to one id", text)
            }
            Some(_) => Ok(()),
        }
    }
}
