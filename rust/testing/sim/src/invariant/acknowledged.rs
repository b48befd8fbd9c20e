//! Checks that acknowledged writes are present and not duplicated, and that a write which never reached a leader is never
//! applied.

use std::collections::BTreeSet;

use codec::command::{Body, PutKey, TxnOperation, TxnStep};
use codec::row::{Cf, StateRead};
use codec::{Outcome, TaskId};

use super::keys::Keys;
use super::replay::Replay;
use super::tasks::Tasks;
use super::{Check, broken};
use crate::client::Operation;

const NAME: &str = "acknowledged writes are present";
const NEVER_GIVEN: &str = "what no leader was given is not applied";

#[derive(Default)]
pub struct Acknowledged {
    tasks: Vec<TaskId>,
    /// Values of the writes whose response said that they never reached a leader.
    never_given: BTreeSet<Vec<u8>>,
}

impl Acknowledged {
    /// Checks the response to a client's write.
    pub fn answered(&mut self, operation: &Operation, outcome: &Outcome, tasks: &Tasks, keys: &Keys) -> Check {
        if !outcome.is_accepted() {
            return Ok(());
        }
        match operation {
            Operation::Submit { ids, .. } => {
                let Some(id) = outcome.task_ids.first().and_then(|id| TaskId::from_slice(id).ok()) else {
                    return broken(NAME, "the response to a submit has no task id".to_owned());
                };
                if tasks.get(id).is_none() && !tasks.is_forgotten(id) {
                    return broken(NAME, format!("task {id} was acknowledged but does not exist"));
                }
                if !ids.contains(&id) {
                    return broken(NAME, format!("the response to a submit has task id {id}, which the client never sent"));
                }
                self.tasks.push(id);
                Ok(())
            }
            Operation::Write { body } => {
                let of_step = |operation: &TxnOperation| match &operation.step {
                    Some(TxnStep::Put(put)) => Some(put.clone()),
                    _ => None,
                };
                let puts: Vec<PutKey> = match body {
                    Body::PutKey(put) => vec![put.clone()],
                    Body::Txn(txn) => txn.then.iter().filter_map(of_step).collect(),
                    _ => return Ok(()),
                };
                match puts.iter().find(|put| !keys.put_at(&put.key, outcome.revision, Some(&put.value))) {
                    Some(PutKey { key, .. }) => broken(
                        NAME,
                        format!("a write of key {key} was acknowledged at revision {} but did not happen", outcome.revision),
                    ),
                    None => Ok(()),
                }
            }
            Operation::ReadKey { .. } | Operation::ReadTask { .. } => Ok(()),
        }
    }

    /// Records that a write never reached a leader, and checks that its value has not been applied.
    pub fn never_given(&mut self, value: Vec<u8>, keys: &Keys) -> Check {
        if keys.holds(&value) {
            return broken(
                NEVER_GIVEN,
                format!("value {value:?} was applied, but its client was then told that the write reached no leader"),
            );
        }
        self.never_given.insert(value);
        Ok(())
    }

    /// Checks that an applied value does not belong to a write that supposedly never reached a leader.
    pub fn written(&self, value: &[u8]) -> Check {
        match self.never_given.contains(value) {
            true => broken(
                NEVER_GIVEN,
                format!("value {value:?} was applied after its client was told that the write reached no leader"),
            ),
            false => Ok(()),
        }
    }

    pub fn at_the_end(&self, tasks: &Tasks, replay: &Replay) -> Check {
        for id in self.tasks.iter().filter(|id| !tasks.is_forgotten(**id)) {
            let there = replay.rows.get(Cf::Task, &codec::row::key::task(*id)).ok().flatten().is_some();
            if !there || tasks.get(*id).is_none() {
                return broken(NAME, format!("task {id} was acknowledged but has been lost"));
            }
        }
        let distinct: BTreeSet<&TaskId> = self.tasks.iter().collect();
        if distinct.len() != self.tasks.len() {
            return broken(NAME, "two different submits got the same task id in their responses".to_owned());
        }
        replay.hash_adds_up()
    }
}
