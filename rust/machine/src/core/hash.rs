//! The state hash, which is the sum modulo 2¹²⁸ of the hashes of all replicated rows (invariants.md: equal-state-hash).
//!
//! A sum does not depend on the order of the rows, and updating it for a changed row takes one subtraction and one addition.

use codec::row::{Cf, row_hash};

/// The sum of the hashes of all rows in the hashed column families.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashSum(u128);

impl HashSum {
    /// Parses the 16 big-endian bytes stored in the meta row. Input of any other length gives a sum of zero.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(<[u8; 16]>::try_from(bytes).map(u128::from_be_bytes).unwrap_or(0))
    }

    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Adds a row to the sum, unless its column family is not hashed.
    pub fn add_row(&mut self, cf: Cf, key: &[u8], value: &[u8]) {
        if cf.hashed() {
            self.add(row_hash(cf, key, value));
        }
    }

    pub fn add(&mut self, hash: u128) {
        self.0 = self.0.wrapping_add(hash);
    }

    pub fn remove(&mut self, hash: u128) {
        self.0 = self.0.wrapping_sub(hash);
    }

    /// Applies the additions and removals that were accumulated in `other`, which must have started at zero.
    pub fn merge(&mut self, other: Self) {
        self.add(other.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_is_order_independent_and_reversible() {
        let rows: [(&[u8], &[u8]); 3] = [(b"a", b"1"), (b"b", b"2"), (b"c", &[7; 3_000])];
        let mut forward = HashSum::default();
        rows.iter().for_each(|(k, v)| forward.add_row(Cf::Key, k, v));
        let mut backward = HashSum::default();
        rows.iter().rev().for_each(|(k, v)| backward.add_row(Cf::Key, k, v));
        assert_eq!(forward, backward);
        rows.iter().for_each(|(k, v)| backward.remove(row_hash(Cf::Key, k, v)));
        assert_eq!(backward, HashSum::default());
    }

    #[test]
    fn derived_column_families_are_not_hashed() {
        let mut sum = HashSum::default();
        sum.add_row(Cf::Index, b"k", b"v");
        sum.add_row(Cf::Meta, b"", b"v");
        assert_eq!(sum, HashSum::default());
    }
}
