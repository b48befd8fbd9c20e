//! The Python extension module `taskquorum_server._native`. It converts values and forwards calls to the node, and makes no
//! decisions.
//!
//! Invariants:
//! * The GIL is released around all work that can block or does more than convert values, always through [`convert::released`].
//! * The node's threads never call into Python. Completions wait in their queue until Python drains them.
//! * User JSON is passed as bytes in both directions.

mod agent_stream;
mod backup;
mod blobs;
mod convert;
mod inspect;
mod limits;
mod names;
mod node;
mod outcome;
mod policy;
mod reads;
mod state_reader;
mod virtual_node;

use std::borrow::Cow;

use pyo3::prelude::*;

/// The allocator is mimalloc, because commands, rows and keys cause many small allocations. With glibc's allocator, allocating
/// and freeing them took more than a quarter of the apply thread's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Gives freed memory back to the operating system. An idle process would otherwise keep it.
fn release_free_memory() {
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
    }
    mi_collect(true);
    // Trim the system's allocator too, because RocksDB uses it instead of mimalloc.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    malloc_trim(0);
}

/// Sets whether the allocators give freed memory back at once. That is slower, but a burst of requests otherwise adds about 60 MB.
#[pyfunction]
fn free_memory_at_once(at_once: bool) {
    use std::ffi::{c_int, c_long};
    const MI_OPTION_PURGE_DELAY: c_int = 15;
    unsafe extern "C" {
        safe fn mi_option_set(option: c_int, value: c_long);
    }
    mi_option_set(MI_OPTION_PURGE_DELAY, if at_once { 0 } else { 1_000 });
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        const M_TRIM_THRESHOLD: c_int = -1;
        const M_MMAP_THRESHOLD: c_int = -3;
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // glibc starts with the lower threshold, and raises it up to the higher one as large blocks are freed.
        let threshold_bytes = if at_once { 128 << 10 } else { 32 << 20 };
        mallopt(M_MMAP_THRESHOLD, threshold_bytes);
        mallopt(M_TRIM_THRESHOLD, 2 * threshold_bytes);
    }
}

/// Configures Rust logging for a node. `level` is the minimum level. If `json_of` holds the node id, lines are written as JSON.
#[pyfunction]
#[pyo3(signature = (level, json_of=None))]
fn log_as_node(level: &str, json_of: Option<String>) {
    runtime::log_as_node(level, json_of);
}

/// Checks a node's settings without opening anything.
#[pyfunction]
fn check_config(config: &[u8]) -> PyResult<()> {
    runtime::Config::from_json(config).map(drop).map_err(convert::failed)
}

type StepCommands<'a> = (Cow<'a, [u8]>, &'a str, Vec<&'a str>);

/// Converts a request that records only begun or completed steps into commands, faster than Python could. Returns their JSON, the
/// agent's id and each command's task id, or `None` if Python must handle the request.
#[pyfunction]
fn step_commands<'a>(body: &'a [u8], task_id: Option<&'a str>) -> Option<StepCommands<'a>> {
    runtime::step_commands(body, task_id).map(|commands| (commands.json.into(), commands.agent_id, commands.task_ids))
}

/// The parts of the taskquorum server that are implemented in Rust.
#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    runtime::log_as_text();
    module.add_function(wrap_pyfunction!(free_memory_at_once, module)?)?;
    module.add_function(wrap_pyfunction!(log_as_node, module)?)?;
    module.add_function(wrap_pyfunction!(check_config, module)?)?;
    module.add_function(wrap_pyfunction!(step_commands, module)?)?;
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add("NativeError", module.py().get_type::<convert::NativeError>())?;
    module.add("Busy", module.py().get_type::<convert::Busy>())?;
    module.add("TooBroad", module.py().get_type::<convert::TooBroad>())?;
    module.add("LongRead", module.py().get_type::<reads::LongRead>())?;
    module.add_function(wrap_pyfunction!(reads::limit_reads, module)?)?;
    module.add_function(wrap_pyfunction!(reads::searched_until, module)?)?;
    // PyO3 derives `PanicException` from `BaseException`, which `except Exception` does not catch. A panic would then leave its
    // request without a response, so derive the class from `Exception` instead.
    let panic = module.py().get_type::<pyo3::panic::PanicException>();
    panic.setattr("__bases__", (module.py().get_type::<pyo3::exceptions::PyException>(),))?;
    module.add("PanicException", panic)?;
    module.add_class::<backup::Backup>()?;
    module.add_function(wrap_pyfunction!(backup::verify_backup, module)?)?;
    module.add_function(wrap_pyfunction!(backup::restore_backup, module)?)?;
    module.add_function(wrap_pyfunction!(inspect::inspect_directory, module)?)?;
    names::add(module)?;
    limits::add(module)?;
    module.add_class::<agent_stream::AgentStream>()?;
    module.add_class::<blobs::Blobs>()?;
    module.add("BLOBS_DIR", store::rocks::BLOBS_DIR)?;
    module.add("BLOB_REFERENCE", codec::blob::REFERENCE)?;
    module.add_class::<outcome::Outcome>()?;
    module.add_class::<state_reader::StateReader>()?;
    module.add_class::<node::Node>()?;
    module.add_class::<virtual_node::VirtualNode>()?;
    module.add_class::<policy::PolicyBatch>()
}
