//! Loading rows that the state machine could never have written must return an error instead of looping.

use codec::row::{Cf, Change, ReadError, index};
use machine::{LoadError, LoadPath, Machine};

use crate::common;

fn with_index_key(key: Vec<u8>) -> Result<Machine, LoadError> {
    let mut rows = common::first_rows();
    rows.write(&[Change { cf: Cf::Index, key, value: Some(Vec::new()) }]);
    Machine::load_by(&rows, LoadPath::Index)
}

/// The scan for tenants cannot seek past an index key with the status 0xff. Unless the key is rejected, the scan finds the same
/// tenant again and again until memory runs out.
#[test]
fn an_index_key_with_an_impossible_status_is_refused() {
    let key = [&[index::BY_STATUS, 1, b't', 0xff, 0xff][..], &[0; 24]].concat();
    assert!(matches!(with_index_key(key), Err(LoadError::Read(ReadError::Damaged(_)))));
}

#[test]
fn a_truncated_index_key_is_refused() {
    assert!(matches!(with_index_key(vec![index::BY_STATUS, 9, b't']), Err(LoadError::Read(ReadError::Damaged(_)))));
}
