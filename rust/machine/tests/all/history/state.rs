//! Builds commands for shared state: keys, leases, locks, documents, budgets and quotas.

use codec::command::*;
use codec::document::DocumentKind;

use super::History;
use crate::common::{budgets, spec};
use crate::operations::Op;

impl History {
    /// Builds a write whose value is the current revision, so that successive writes differ.
    fn put_of(&self, key: u8) -> PutKey {
        let value = self.cluster.machine.revision().to_string().into_bytes();
        PutKey { tenant: "default".into(), key: format!("k{key}"), value, ..PutKey::default() }
    }

    pub(super) fn put_body(&self, key: u8, absent: bool, lease: Option<u8>) -> Body {
        let condition = absent.then_some(KeyCondition::Absent(true));
        Body::PutKey(PutKey { lease: lease.map_or(String::new(), |l| format!("l{l}")), condition, ..self.put_of(key) })
    }

    pub(super) fn txn_body(&mut self, operations: &[(u8, u8)], version: u64, task: u64) -> Body {
        let tenant = "default".to_owned();
        let (task, mut steps) = (self.pick(task), Vec::new());
        for (verb, key) in operations {
            let name = format!("k{key}");
            steps.push(match verb {
                0 | 1 => TxnStep::Put(self.put_of(*key)),
                2 => TxnStep::Get(GetKey { tenant: tenant.clone(), key: name }),
                3 => TxnStep::Delete(DeleteKey { tenant: tenant.clone(), key: name, condition: None }),
                4 => TxnStep::Acquire(AcquireLock {
                    tenant: tenant.clone(),
                    name,
                    owner: Some(LockOwner { name: format!("o{}", key % 2), ..LockOwner::default() }),
                    ttl_ms: 500,
                    ..AcquireLock::default()
                }),
                5 => TxnStep::Cancel(Cancel { task_id: task.to_vec(), kill: false, grace_ms: 300 }),
                _ => {
                    let tasks = vec![spec(self.fresh())];
                    TxnStep::Submit(Submit { tenant: tenant.clone(), body_hash: vec![1; 16], tasks, ..Submit::default() })
                }
            });
        }
        let condition = TxnCondition {
            subject: Some(TxnSubject::Key("k0".into())),
            field: "version".into(),
            comparison: Comparison::Greater as i32,
            value: version.to_string().into_bytes(),
        };
        let then: Vec<TxnOperation> = steps.into_iter().map(|step| TxnOperation { step: Some(step) }).collect();
        let otherwise = then.iter().rev().cloned().collect();
        Body::Txn(Txn { tenant, conditions: vec![condition], then, otherwise, ..Txn::default() })
    }

    pub(super) fn lease_body(lease: u8, verb: u8) -> Body {
        let (tenant, id) = ("default".to_owned(), format!("l{lease}"));
        match verb {
            0 => Body::GrantLease(GrantLease { tenant, id, ttl_ms: 1_000 }),
            1 => Body::RenewLease(RenewLease { tenant, id }),
            _ => Body::RevokeLease(RevokeLease { tenant, id }),
        }
    }

    pub(super) fn lock_body(&self, op: &Op) -> Body {
        let Op::Lock { verb, name, owner, wait_ms, shared, wound } = op.clone() else { unreachable!() };
        let task = self.pick(u64::from(owner) * 5);
        let owner = match owner {
            0..3 => LockOwner { name: format!("o{owner}"), ..LockOwner::default() },
            _ => LockOwner { task_id: task.to_vec(), epoch: self.holder(task, false).0, ..LockOwner::default() },
        };
        let (tenant, name) = ("default".to_owned(), format!("l{name}"));
        let lock = self.cluster.lock(&name);
        let hold = lock.holders.first().cloned().unwrap_or_default();
        match verb {
            0 => Body::ReleaseLock(ReleaseLock { tenant, name, token: hold.token, owner: hold.owner, keep: shared }),
            1 => Body::RenewLock(RenewLock { tenant, name, token: hold.token, owner: None }),
            2 => Body::LeaveLock(LeaveLock { tenant, name, asked: lock.waiting.last().map_or(hold.asked, |wait| wait.asked) }),
            _ => Body::AcquireLock(AcquireLock {
                tenant,
                name,
                ttl_ms: if owner.task_id.is_empty() { 1_500 } else { 0 },
                keep: if owner.task_id.is_empty() { 0 } else { (wait_ms % 3) as i32 },
                yields: !wound,
                gives_way: wait_ms % 7 != 0,
                enclosing_owners: Vec::new(),
                owner: Some(owner),
                wait_ms: if wait_ms < 300 { 0 } else { wait_ms },
                shared,
                order: i32::from(wait_ms % 2 == 0),
                priority: (wait_ms % 5) as i32,
                policy: i32::from(wound),
            }),
        }
    }

    pub(super) fn document_body(pause: bool, most: Option<u8>) -> Body {
        let kind = if pause { DocumentKind::Pause } else { DocumentKind::Tenant } as i32;
        let name = "default".to_owned();
        match most {
            None => Body::DeleteDocument(DeleteDocument { kind, name, ..DeleteDocument::default() }),
            Some(most) => {
                let value = if pause { r#"{"task_type":"other"}"#.into() } else { format!(r#"{{"max_live":{most}}}"#) };
                Body::PutDocument(PutDocument { kind, name, value: value.into_bytes(), ..PutDocument::default() })
            }
        }
    }

    pub(super) fn budget_body(part: bool, limit: Option<u64>) -> Body {
        let (id, parent) = if part { ("part", "whole") } else { ("whole", "") };
        match limit {
            Some(limit) => Body::PutBudget(PutBudget {
                asks: limit % 2 == 1,
                split: limit % 3 > 0,
                ..budgets::budget(id, &format!("tokens:{limit}"), parent)
            }),
            None => Body::DeleteBudget(DeleteBudget { tenant: "default".into(), id: id.into(), condition: None }),
        }
    }

    pub(super) fn quota_body(second: bool, bounds: Option<(u64, u64, u64)>) -> Body {
        let (tenant, id, condition) = ("default".to_owned(), format!("q{}", u8::from(second)), None);
        match bounds {
            Some((requests_per_minute, tokens_per_minute, concurrency)) => {
                Body::PutQuota(PutQuota { tenant, id, requests_per_minute, tokens_per_minute, concurrency, condition })
            }
            None => Body::DeleteQuota(DeleteQuota { tenant, id, condition }),
        }
    }

    pub(super) fn delete_body(key: u8) -> Body {
        Body::DeleteKey(DeleteKey { tenant: "default".into(), key: format!("k{key}"), condition: None })
    }
}
