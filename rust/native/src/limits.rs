//! Exports the limits that the API checks before a command reaches the state machine, under their Rust names.

use machine::limits as machine_limits;
use pyo3::prelude::*;
use runtime::query::limits as query_limits;

/// Adds the limits to the module. A range is exported as a `_MIN` and a `_MAX` constant.
pub fn add(module: &Bound<'_, PyModule>) -> PyResult<()> {
    macro_rules! bounds {
        ($from:ident: $($name:ident)*) => { $(module.add(stringify!($name), $from::$name)?;)* };
    }
    bounds!(machine_limits:
        AGENTS_MAX ANSWER_BYTES_MAX BLOB_BYTES_MAX BUDGET_UNITS_MAX CHILDREN_MAX CLAIMS_MAX ENTRY_NOTES_BYTES_MAX
        ERROR_DETAILS_BYTES_MAX GANG_SIZE_MAX KEY_BYTES_MAX
        KEY_VALUE_BYTES_MAX LIVE_TASKS_MAX NAME_BYTES_MAX NESTING_MAX QUOTA_RATE_MAX READS_MAX RESOURCE_BYTES_MAX
        SKIP_MS_MAX TASK_NOTES_BYTES_MAX TASK_QUOTAS_MAX TXN_OPERATIONS_MAX);
    bounds!(query_limits: HELD_MAX PAGE_ITEMS_MAX);
    bounds!(runtime: BLOB_CHUNK_BYTES_MAX);
    let ranges = [
        ("LEASE_TTL_MS", machine_limits::LEASE_TTL_MS),
        ("LOCK_TTL_MS", machine_limits::LOCK_TTL_MS),
        ("ROUND_MS", machine_limits::ROUND_MS),
    ];
    for (name, range) in ranges {
        module.add(format!("{name}_MIN").as_str(), range.start())?;
        module.add(format!("{name}_MAX").as_str(), range.end())?;
    }
    Ok(())
}
