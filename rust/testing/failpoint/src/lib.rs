//! Failpoints: named places in the code where a test can make a node crash, panic, sleep or fail (docs/internals/testing.md).
//!
//! A failpoint is a single line, `failpoint::point!("crate::file::place")`. Without the cargo feature `failpoints` it expands to
//! nothing, so neither the branch nor the name is in the binary. With the feature, the `fail` crate decides at run time. It is
//! configured at startup through the environment variable `FAILPOINTS` (`name=action;...`), and later through the Unix socket at
//! `TASKQUORUM_FAILPOINTS` (see [`control`]). The actions use the syntax of `fail`:
//!
//! * `return(crash)` exits the process immediately with [`CRASH_CODE`], without any cleanup.
//! * `panic` panics on the current thread, which must abort the process.
//! * `sleep(ms)` sleeps.
//! * `return(text)` makes the operation fail with that text, if the failpoint supports failing.
//!
//! Actions can be chained. For example, `3*off->1*return(crash)` crashes on the fourth hit.
//!
//! [`ALL`] lists every failpoint, and a test checks that list against the source code.

#[cfg(feature = "failpoints")]
pub mod control;
#[cfg(any(test, feature = "failpoints"))]
mod names;
#[cfg(feature = "failpoints")]
mod reached;

#[cfg(feature = "failpoints")]
pub use reached::{configure, hits, reach, setup};

/// Whether this build has failpoints.
pub const ENABLED: bool = cfg!(feature = "failpoints");
/// Exit code of a process that crashed at a failpoint.
pub const CRASH_CODE: i32 = 86;

#[cfg(feature = "failpoints")]
pub use names::ALL;

/// Does nothing, because this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[inline(always)]
pub const fn setup() {}

/// Declares a failpoint that can crash, panic or sleep. With a second argument, `|reason: String| value`, it can also make the
/// enclosing function return that value.
#[cfg(feature = "failpoints")]
#[macro_export]
macro_rules! point {
    ($name:literal) => {
        if let Some(reason) = $crate::reach($name) {
            panic!("failpoint {} cannot return an error ({reason}). Use return(crash), panic or sleep(ms) instead", $name);
        }
    };
    ($name:literal, $failure:expr) => {
        if let Some(reason) = $crate::reach($name) {
            return ($failure)(reason);
        }
    };
}

/// Expands to nothing, because this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[macro_export]
macro_rules! point {
    ($($arguments:tt)*) => {};
}

/// Declares a failpoint that skips an operation. Evaluates to true if the failpoint is set to `return(...)`.
#[cfg(feature = "failpoints")]
#[macro_export]
macro_rules! skip {
    ($name:literal) => {
        $crate::reach($name).is_some()
    };
}

/// Always false, because this build has no failpoints.
#[cfg(not(feature = "failpoints"))]
#[macro_export]
macro_rules! skip {
    ($name:literal) => {
        false
    };
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::names;

    /// Collects the names used in `failpoint::point!` and `failpoint::skip!` in the sources under a directory.
    fn placed(directory: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(directory).expect("the sources are readable") {
            let path = entry.expect("the sources are readable").path();
            if path.is_dir() && !path.ends_with("failpoint") && !path.ends_with("target") {
                placed(&path, found);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = fs::read_to_string(&path).expect("a source file should be UTF-8");
                for form in ["failpoint::point!(", "failpoint::skip!("] {
                    let names = text.split(form).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"'));
                    found.extend(names.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
                }
            }
        }
    }

    #[test]
    fn the_list_and_the_sources_name_the_same_failpoints() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let mut found = Vec::new();
        placed(&root.join("rust"), &mut found);
        let known: BTreeSet<String> = names::ALL.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(found.iter().cloned().collect::<BTreeSet<_>>(), known);
        assert_eq!((found.len(), names::ALL.len()), (known.len(), known.len()), "failpoint names must be unique");
        assert!(known.len() >= 40, "expected at least 40 failpoints, found {}", known.len());
    }
}
