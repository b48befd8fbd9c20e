//! Types for reading, changing and hashing rows, independent of how they are stored.

use super::Cf;
use crate::id::TaskId;

const ROW_HASH_BUFFER_BYTES: usize = 1_024;
/// Size of a smaller hash buffer that fits most rows. It is cheaper to use, because a buffer is zeroed before it is filled.
const SMALL_BUFFER_BYTES: usize = 256;

/// Returns a row's contribution to the state hash, which is summed modulo 2^128 (invariants.md: equal-state-hash). The hashed
/// bytes are `[cf: u8][key length: u32 BE][key][value]`, where `value` is the stored form including its version byte. Rows in
/// column families that are not [`Cf::hashed`] are never counted.
pub fn row_hash(cf: Cf, key: &[u8], value: &[u8]) -> u128 {
    let prefix = hash_prefix(cf, key);
    let total = 5 + key.len() + value.len();
    if total <= ROW_HASH_BUFFER_BYTES {
        // Setting up a streaming hasher costs more than copying a small row.
        let hash = |buffer: &mut [u8]| {
            buffer[..5].copy_from_slice(&prefix);
            buffer[5..5 + key.len()].copy_from_slice(key);
            buffer[5 + key.len()..].copy_from_slice(value);
            xxhash_rust::xxh3::xxh3_128(buffer)
        };
        return match total <= SMALL_BUFFER_BYTES {
            true => hash(&mut [0u8; SMALL_BUFFER_BYTES][..total]),
            false => hash(&mut [0u8; ROW_HASH_BUFFER_BYTES][..total]),
        };
    }
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    hasher.update(&prefix);
    hasher.update(key);
    hasher.update(value);
    hasher.digest128()
}

/// Returns the bytes that [`row_hash`] puts before a row's key.
#[inline]
pub(super) fn hash_prefix(cf: Cf, key: &[u8]) -> [u8; 5] {
    let [a, b, c, d] = u32::try_from(key.len()).expect("a row key must be smaller than 4 GiB").to_be_bytes();
    [cf as u8, a, b, c, d]
}

/// A change to one row, computed by the state machine and written by the state store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub cf: Cf,
    pub key: Vec<u8>,
    /// The row's new value, or `None` to delete the row.
    pub value: Option<Vec<u8>>,
}

/// A failure to read a row. The node stops applying entries after one (invariants.md: fail-stop-on-disk-error).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The stored data is corrupt.
    #[error("the state store cannot be read: {0}. This node's data is damaged. Replace the node, or restore from a backup")]
    Damaged(String),
    /// The read itself failed, for example for lack of file descriptors or memory, or with a disk error. The data may be intact.
    #[error(
        "the state store cannot be read: the disk did not return the data: {0}. Check the disk, free memory and the open file \
         limit, then restart the node"
    )]
    Unanswered(String),
}

impl ReadError {
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_))
    }
}

/// Read access to rows, from a state store or a snapshot of one, optionally overlaid with pending changes.
pub trait StateRead {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError>;

    /// Visits the rows whose keys have the given prefix, in key order from `start` (inclusive), until `visit` returns false.
    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError>;

    /// Visits all rows whose keys start with one of the ids. `ids` must be sorted, so that a store can do this in one pass.
    fn scan_each(&self, cf: Cf, ids: &[TaskId], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        ids.iter().try_for_each(|id| {
            self.scan(cf, &id.0, &id.0, &mut |key, value| {
                visit(key, value);
                true
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ROW_HASH_BUFFER_BYTES, SMALL_BUFFER_BYTES, row_hash};
    use crate::row::Cf;

    /// A direct implementation of the row hash's definition, to compare with the optimized one.
    fn defined(cf: Cf, key: &[u8], value: &[u8]) -> u128 {
        let mut bytes = vec![cf as u8];
        bytes.extend_from_slice(&(key.len() as u32).to_be_bytes());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        xxhash_rust::xxh3::xxh3_128(&bytes)
    }

    #[test]
    fn short_and_long_rows_match_the_definition() {
        let value: Vec<u8> = (0..2 * ROW_HASH_BUFFER_BYTES).map(|i| (i % 251) as u8).collect();
        for length in [
            0,
            1,
            240,
            241,
            SMALL_BUFFER_BYTES - 8,
            SMALL_BUFFER_BYTES - 7,
            ROW_HASH_BUFFER_BYTES - 9,
            ROW_HASH_BUFFER_BYTES - 8,
            value.len(),
        ] {
            let value = &value[..length];
            assert_eq!(row_hash(Cf::Task, b"key", value), defined(Cf::Task, b"key", value), "{length} bytes of value");
        }
    }

    #[test]
    fn hash_depends_on_key_boundary_and_column_family() {
        assert_ne!(row_hash(Cf::Key, b"ab", b"c"), row_hash(Cf::Key, b"a", b"bc"));
        assert_ne!(row_hash(Cf::Key, b"a", b"b"), row_hash(Cf::Task, b"a", b"b"));
    }
}
