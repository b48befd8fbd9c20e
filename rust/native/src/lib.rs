//! `taskquorum_server._native`: the node for Python. It converts and forwards; decisions are made below.
//!
//! What always holds:
//! * the GIL is released around everything that can wait or takes more than a conversion, in one
//!   place ([`convert::released`]);
//! * no Raft thread ever touches Python: completions wait in their queue until Python drains them;
//! * a user's JSON crosses as bytes.

mod agent_stream;
mod backup;
mod blobs;
mod convert;
mod inspect;
mod limits;
mod names;
mod node;
mod policy;
mod reads;

use pyo3::prelude::*;

/// Commands, rows and their keys are many small allocations, freed by whole batches: the allocator of glibc took more than a quarter of
/// the apply thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// From now this process' lines of a level and above are a node's; as JSON if its id is given.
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

/// The Rust half of taskquorum.
#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    runtime::log_as_text();
    module.add_function(wrap_pyfunction!(log_as_node, module)?)?;
    module.add_function(wrap_pyfunction!(check_config, module)?)?;
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add("NativeError", module.py().get_type::<convert::NativeError>())?;
    module.add("Busy", module.py().get_type::<convert::Busy>())?;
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
    module.add_class::<node::Node>()?;
    module.add_class::<policy::PolicyBatch>()
}
