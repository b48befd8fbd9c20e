//! Counts a tenant's unfinished tasks by the version of the agent code that they depend on.

use std::collections::BTreeMap;

use codec::row::{Cf, StateRead, Status, index};
use store::live;

use super::json::{self, Object};
use super::{Result, task_row};

/// Maximum number of tasks that are read for each status.
const READ_MAX: usize = 100_000;

/// Returns the response of `GET /versions`.
pub fn versions(rows: &dyn StateRead, tenant: &str) -> Result<Vec<u8>> {
    let (mut counts, mut is_complete) = (BTreeMap::<String, (u64, u64)>::new(), true);
    for status in (0..u8::MAX).filter_map(|number| Status::try_from(i32::from(number)).ok()).filter(|status| !status.ended()) {
        let (prefix, mut ids) = (live::tenant_prefix(status, tenant), Vec::new());
        rows.scan(Cf::Index, &prefix, &prefix, &mut |key, _| {
            ids.extend(index::id_at_end(key));
            ids.len() < READ_MAX
        })?;
        is_complete &= ids.len() < READ_MAX;
        for id in ids {
            let Some(task) = task_row(rows, id)? else { continue };
            let (required, written) = (machine::required_version(&task), task.steps.as_ref().map_or("", |steps| &steps.version));
            let version = if required.is_empty() || required.contains(['!', '|']) { written } else { required };
            if !version.is_empty() || !required.is_empty() {
                let (tasks, bound) = counts.entry(version.into()).or_default();
                (*tasks, *bound) = (*tasks + 1, *bound + u64::from(!required.is_empty()));
            }
        }
    }
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    json::array(object.value("items"), counts, |out, (version, (tasks, bound))| {
        let mut item = Object::new(out);
        item.text("version", &version);
        item.number("tasks", tasks);
        item.number("bound", bound);
        item.end();
    });
    object.raw("is_complete", is_complete.to_string().as_bytes());
    object.end();
    Ok(out)
}
