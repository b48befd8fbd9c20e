//! A view of the state that counts the rows and bytes read through it, and fails once they exceed a limit.

use std::cell::Cell;

use codec::row::{Cf, ReadError, StateRead};

/// For the work limit of a read, this many bytes of values count as one extra row. Copying and decoding them takes about as long
/// as a row lookup.
const BYTES_PER_ROW: usize = 2 << 10;
/// Scanning this many consecutive rows costs about as much as looking up one row by its key.
const STEPS_PER_ROW: usize = 8;

/// Forwards reads to another view and counts the work that they do.
pub struct Metered<'r> {
    rows: &'r dyn StateRead,
    steps_left: Cell<usize>,
    exhausted: Cell<bool>,
}

impl<'r> Metered<'r> {
    /// Creates a view that allows as much work as looking up `rows_max` small rows.
    pub fn new(rows: &'r dyn StateRead, rows_max: usize) -> Self {
        Self { rows, steps_left: Cell::new(rows_max.saturating_mul(STEPS_PER_ROW)), exhausted: Cell::new(false) }
    }

    /// Returns true if a read has failed because it exceeded the work limit.
    pub fn is_exhausted(&self) -> bool {
        self.exhausted.get()
    }

    /// Returns the remaining work allowance, in rows.
    pub fn rows_left(&self) -> usize {
        self.steps_left.get() / STEPS_PER_ROW
    }

    /// Converts an error caused by the work limit into `None`.
    pub(super) fn unless_exhausted<T>(&self, found: super::Result<T>) -> super::Result<Option<T>> {
        if found.is_err() && self.is_exhausted() { Ok(None) } else { found.map(Some) }
    }

    fn charge(&self, steps: usize, bytes: usize) -> Result<(), ReadError> {
        let left = self.steps_left.get().checked_sub(steps + bytes / (BYTES_PER_ROW / STEPS_PER_ROW));
        self.steps_left.set(left.unwrap_or(0));
        if left.is_none() {
            self.exhausted.set(true);
            return Err(ReadError::Unanswered("the read exceeded its work limit".to_owned()));
        }
        Ok(())
    }
}

impl StateRead for Metered<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.charge(STEPS_PER_ROW, 0)?;
        let value = self.rows.get(cf, key)?;
        self.charge(0, value.as_ref().map_or(0, Vec::len))?;
        Ok(value)
    }

    fn scan(&self, cf: Cf, prefix: &[u8], start: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadError> {
        let mut charged = Ok(());
        self.charge(STEPS_PER_ROW, 0)?;
        self.rows.scan(cf, prefix, start, &mut |key, value| {
            charged = self.charge(1, value.len());
            charged.is_ok() && visit(key, value)
        })?;
        charged
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Rows;
    use super::*;

    #[test]
    fn rows_and_their_bytes_use_up_the_allowance() {
        let mut rows = Rows::default();
        rows.put(Cf::Key, b"small".to_vec(), vec![0; 10]);
        rows.put(Cf::Key, b"large".to_vec(), vec![0; 10 * BYTES_PER_ROW]);
        let metered = Metered::new(&rows, 3);
        assert_eq!((0..5).filter(|_| metered.get(Cf::Key, b"small").is_ok()).count(), 3);
        assert!(metered.is_exhausted());
        assert!(Metered::new(&rows, 3).get(Cf::Key, b"large").is_err());
        assert!(Metered::new(&rows, 3).scan(Cf::Key, b"", b"", &mut |_, _| true).is_err());
        assert!(Metered::new(&rows, 20).scan(Cf::Key, b"", b"", &mut |_, _| true).is_ok());
    }
}
