//! Mutants: deliberate bugs that the simulator must be able to detect (docs/internals/testing.md).
//!
//! A mutant's hook in a product crate is a single condition, `if mutant::active("name") { ... }`. Without the cargo feature
//! `mutants`, [`active`] is the constant `false`, so neither the branch nor the name is in the binary. With the feature, one
//! mutant from [`ALL`] can be selected by name at run time, for the whole process. Only the workspace in `tests/mutants/` enables
//! the feature.

#[cfg(feature = "mutants")]
mod list;
#[cfg(feature = "mutants")]
mod selected;

#[cfg(feature = "mutants")]
pub use list::{ALL, Mutant};
#[cfg(feature = "mutants")]
pub use selected::{UnknownMutant, active, select};

/// Whether this build includes mutants.
pub const ENABLED: bool = cfg!(feature = "mutants");

/// Returns whether the named mutant is selected. This is always false in a build without the `mutants` feature.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn active(_name: &'static str) -> bool {
    false
}

#[cfg(all(test, not(feature = "mutants")))]
mod tests {
    #[test]
    fn the_product_is_built_without_mutants() {
        const { assert!(!super::ENABLED) };
        assert!(!super::active("ack-before-fsync"));
    }
}
