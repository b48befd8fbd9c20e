//! Handles a failpoint hit by counting it and running the action configured in the `fail` crate.

use std::collections::BTreeMap;
use std::sync::{Mutex, Once, PoisonError};

use crate::{CRASH_CODE, control, names};

const CRASH: &str = "crash";

static HITS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());
static SETUP: Once = Once::new();

/// Reads `FAILPOINTS` and starts the control socket at `TASKQUORUM_FAILPOINTS`. Only the first call has an effect.
///
/// # Panics
/// Panics if either variable is invalid, so that a test never runs without the failpoints it expects.
pub fn setup() {
    SETUP.call_once(|| {
        for setting in std::env::var("FAILPOINTS").unwrap_or_default().split(';').filter(|s| !s.trim().is_empty()) {
            let (name, actions) = setting.split_once('=').unwrap_or((setting, ""));
            if let Err(error) = configure(name.trim(), actions) {
                panic!("FAILPOINTS: {error}");
            }
        }
        if let Some(path) = std::env::var_os("TASKQUORUM_FAILPOINTS") {
            control::listen(path.as_ref()).unwrap_or_else(|e| panic!("TASKQUORUM_FAILPOINTS: {}: {e}", path.display()));
        }
    });
}

/// Sets the actions of a failpoint.
///
/// # Errors
/// Fails if the failpoint does not exist or the `fail` crate cannot parse the actions.
pub fn configure(name: &str, actions: &str) -> Result<(), String> {
    if !names::ALL.iter().any(|(known, _)| *known == name) {
        return Err(format!("there is no failpoint {name:?}. See rust/testing/failpoint/src/names.rs for the valid names"));
    }
    fail::cfg(name, actions)
}

/// Returns the number of times that each failpoint has been reached.
pub fn hits() -> BTreeMap<&'static str, u64> {
    HITS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Runs the action configured for a failpoint. Returns a reason if the operation should fail or be skipped.
pub fn reach(name: &'static str) -> Option<String> {
    *HITS.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_default() += 1;
    let returned = fail::eval(name, |argument| argument.unwrap_or_default())?;
    if returned == CRASH {
        // Exit immediately, without running destructors, flushing buffers or letting other threads continue.
        eprintln!("taskquorum: crashed at the failpoint {name}");
        // SAFETY: `_exit` terminates the process and accesses no memory.
        unsafe { libc::_exit(CRASH_CODE) }
    }
    Some(format!("failpoint {name}: {returned}"))
}
