//! Collects the data for the alerts about tasks, across all tenants: task types that keep failing, parked tasks, and quotas that
//! are temporarily admitting no tasks.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::row::{self, Cf, QuotaRow, SharedKind, StateRead, Status, index, key};
use store::live;

use super::json::{self, Object};
use super::{Metered, Result, meta, task_row};
use crate::telemetry::FailingType;

/// Maximum number of rows read in one call to find the types of parked tasks.
const PARKED_ROWS_MAX: usize = 2_000;
/// Maximum number of parked tasks read per tenant.
const PARKED_READ_MAX: usize = 32;

/// Returns the JSON object that `_native.pyi` documents for `Node.troubles`. `cluster_us` is the current cluster time.
pub fn troubles(rows: &dyn StateRead, failing: &[FailingType], cluster_us: u64) -> Result<Vec<u8>> {
    let meta = meta(rows)?;
    let now_us = cluster_us.max(meta.cluster_us);
    let parked = meta.tasks_by_status.get(Status::Parked as usize).copied().unwrap_or_default();
    let mut parked_types = BTreeSet::new();
    if parked > 0 {
        let metered = Metered::new(rows, PARKED_ROWS_MAX);
        metered.unless_exhausted(find_parked(&metered, &mut parked_types))?;
    }
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    json::array(object.value("failing"), failing, |out, one| {
        let mut item = named(out, &one.tenant, &one.task_type);
        item.number("attempts", one.attempts);
        item.number("ago_ms", now_us.saturating_sub(one.last_cluster_us) / 1_000);
        item.end();
    });
    object.number("parked", parked);
    json::array(object.value("parked_types"), &parked_types, |out, (tenant, name)| named(out, tenant, name).end());
    json::array(object.value("closed_quotas"), closed_quotas(rows, now_us)?, |out, (tenant, name)| {
        named(out, &tenant, &name).end();
    });
    object.end();
    Ok(out)
}

/// Returns the task's tenant, or `None` if the task was cancelled. Agents report a cancelled attempt as failed, and that must not
/// count as a failure of the task type.
pub fn tenant_unless_cancelled(rows: &dyn StateRead, id: TaskId) -> Result<Option<String>> {
    Ok(task_row(rows, id)?.filter(|task| task.status() != Status::Cancelled).map(|task| task.tenant))
}

fn named<'o>(out: &'o mut Vec<u8>, tenant: &str, name: &str) -> Object<'o> {
    let mut object = Object::new(out);
    object.text("tenant", tenant);
    object.text("name", name);
    object
}

/// Walks the index of parked tasks tenant by tenant and collects the types of each tenant's newest parked tasks.
fn find_parked(rows: &dyn StateRead, found: &mut BTreeSet<(String, String)>) -> Result<()> {
    let all = live::status_prefix(Status::Parked);
    let mut start = all.to_vec();
    loop {
        let mut tenant = None;
        rows.scan(Cf::Index, &all, &start, &mut |key, _| {
            let name = key[all.len()..].split_first().and_then(|(length, rest)| rest.get(..usize::from(*length)));
            tenant = name.map(|name| String::from_utf8_lossy(name).into_owned());
            false
        })?;
        let Some(tenant) = tenant else { return Ok(()) };
        let prefix = live::tenant_prefix(Status::Parked, &tenant);
        let mut ids = Vec::new();
        rows.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
            ids.extend(index::id_at_end(key));
            ids.len() < PARKED_READ_MAX
        })?;
        for id in ids {
            if let Some(task) = task_row(rows, id)? {
                found.insert((task.tenant, task.task_type));
            }
        }
        // Skip to the next tenant. A key has 24 bytes after the prefix, so all keys of this tenant sort before this one.
        start = [&prefix[..], &[u8::MAX; 25]].concat();
    }
}

fn closed_quotas(rows: &dyn StateRead, now_us: u64) -> Result<Vec<(String, String)>> {
    let prefix = key::all_shared(SharedKind::Quota);
    let (mut found, mut broken) = (Vec::new(), Ok(()));
    rows.scan(Cf::Key, &prefix, &prefix, &mut |row_key, value| {
        match row::decode::<QuotaRow>(value) {
            Ok(quota) if quota.closed_until_cluster_us > now_us => {
                found.extend(key::scoped_name(&row_key[prefix.len()..]).map(|(tenant, name)| (tenant.into(), name.into())));
            }
            Ok(_) => {}
            Err(error) => broken = Err(error),
        }
        broken.is_ok()
    })?;
    broken?;
    Ok(found)
}
