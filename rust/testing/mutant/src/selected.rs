//! Tracks which mutant is selected for this process.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::ALL;

/// The selected mutant's position in [`ALL`] plus one, or 0 if none is selected.
static SELECTED: AtomicUsize = AtomicUsize::new(0);

/// The error returned when no mutant has the given name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownMutant(pub String);

impl std::fmt::Display for UnknownMutant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "unknown mutant {:?}. See rust/testing/mutant/src/list.rs for the valid names", self.0)
    }
}

impl std::error::Error for UnknownMutant {}

/// Selects the mutant for this process, or none. Call this before a simulation run, not during one.
///
/// # Errors
/// Fails if the name is not in [`ALL`]. The selection is then unchanged.
pub fn select(name: Option<&str>) -> Result<(), UnknownMutant> {
    let at = match name {
        None => 0,
        Some(name) => 1 + ALL.iter().position(|m| m.name == name).ok_or_else(|| UnknownMutant(name.to_owned()))?,
    };
    SELECTED.store(at, Ordering::SeqCst);
    Ok(())
}

/// Returns whether the named mutant is selected.
///
/// # Panics
/// Panics in debug builds if the name is not in [`ALL`], which means that a hook is misspelled.
pub fn active(name: &'static str) -> bool {
    debug_assert!(ALL.iter().any(|m| m.name == name), "unknown mutant {name:?}. Fix the name in the hook, or add it to the list");
    let at = SELECTED.load(Ordering::Relaxed);
    at != 0 && ALL[at - 1].name == name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_selected_mutant_is_active() {
        assert!(ALL.iter().all(|m| !active(m.name)), "no mutant should be active at first");
        select(Some(ALL[3].name)).unwrap();
        let on: Vec<_> = ALL.iter().filter(|m| active(m.name)).map(|m| m.name).collect();
        assert_eq!(on, [ALL[3].name]);
        assert_eq!(select(Some("no-such")), Err(UnknownMutant("no-such".to_owned())));
        assert!(active(ALL[3].name), "an unknown name must not change the selection");
        select(None).unwrap();
        assert!(ALL.iter().all(|m| !active(m.name)));
    }
}
