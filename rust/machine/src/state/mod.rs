//! What clients share: keys with their history and leases, locks, and transactions over them. All of it but keys lies in
//! the tables of [`entities`]: in memory as it is stored.

mod deadlock;
pub(crate) mod entities;
pub(crate) mod key;
pub(crate) mod key_history;
pub(crate) mod lease;
pub(crate) mod lock;
mod transaction;
