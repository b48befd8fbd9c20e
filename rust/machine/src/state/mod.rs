//! State that clients share: keys with their history and leases, locks, and transactions over them. Everything except keys is
//! also kept in memory, in the tables of [`entities`].

pub(crate) mod deadlock;
pub(crate) mod entities;
pub(crate) mod kept_lock;
pub(crate) mod key;
pub(crate) mod key_history;
pub(crate) mod lease;
pub(crate) mod lock;
mod transaction;
