//! Transactions, which combine conditions and two alternative lists of operations in one command.

use prost::{Enumeration, Message, Oneof};
use serde::Deserialize;

use super::{AcquireLock, Cancel, Complete, DeleteKey, PutKey, ReleaseLock, Spend, Submit};
use crate::json;

/// A transaction. Its operations are applied in order, and either all of them take effect or none.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Txn {
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// A key that makes retries safe. If empty, a transaction that is sent twice is applied twice.
    #[prost(string, tag = "2")]
    pub idempotency_key: String,
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
    /// If all conditions are true, the operations in `then` are applied. If not, those in `otherwise` are.
    #[prost(message, repeated, tag = "4")]
    pub conditions: Vec<TxnCondition>,
    #[prost(message, repeated, tag = "5")]
    pub then: Vec<TxnOperation>,
    #[prost(message, repeated, tag = "6")]
    pub otherwise: Vec<TxnOperation>,
    /// The id of the task that sends the transaction. Its writes do not make that task's reads stale. Added in machine version 11.
    #[prost(bytes = "vec", tag = "7")]
    #[serde(deserialize_with = "json::id")]
    pub writer: Vec<u8>,
    /// True if the writer's SDK stops reporting the reads that these writes settle. Added in machine version 14.
    #[prost(bool, tag = "8")]
    pub settles_reads: bool,
    /// The task whose attempt `sender_epoch` sends the transaction. Its writes to keys are refused once that attempt has ended.
    /// Added in machine version 15.
    #[prost(bytes = "vec", tag = "9")]
    #[serde(deserialize_with = "json::id")]
    pub sender: Vec<u8>,
    #[prost(uint32, tag = "10")]
    pub sender_epoch: u32,
    /// A checksum of the id of the step that sends the transaction, or 0 outside a step.
    #[prost(uint32, tag = "11")]
    pub sender_step: u32,
    /// The keys that another branch of the sender has written since the sending branch read them.
    #[prost(string, repeated, tag = "12")]
    pub overtaken_keys: Vec<String>,
}

/// A condition that compares a field of a key, task, lock or budget with a value.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TxnCondition {
    #[prost(oneof = "TxnSubject", tags = "1, 2, 3, 4")]
    pub subject: Option<TxnSubject>,
    #[prost(string, tag = "10")]
    pub field: String,
    #[prost(enumeration = "Comparison", tag = "11")]
    #[serde(deserialize_with = "json::named::<Comparison, _>")]
    pub comparison: i32,
    /// The value to compare with, as JSON.
    #[prost(bytes = "vec", tag = "12")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TxnSubject {
    #[prost(string, tag = "1")]
    Key(String),
    /// A task, identified by its 16-byte id.
    #[prost(bytes = "vec", tag = "2")]
    Task(#[serde(deserialize_with = "json::id")] Vec<u8>),
    #[prost(string, tag = "3")]
    Lock(String),
    #[prost(string, tag = "4")]
    Budget(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Comparison {
    #[serde(rename = "eq")]
    Equal = 0,
    #[serde(rename = "ne")]
    NotEqual = 1,
    #[serde(rename = "lt")]
    Less = 2,
    #[serde(rename = "gt")]
    Greater = 3,
}

impl Comparison {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Equal => "eq",
            Self::NotEqual => "ne",
            Self::Less => "lt",
            Self::Greater => "gt",
        }
    }
}

/// One operation of a transaction, expressed as the equivalent standalone command.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(transparent)]
pub struct TxnOperation {
    #[prost(oneof = "TxnStep", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    pub step: Option<TxnStep>,
}

#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")] // The JSON names match those of the standalone commands.
pub enum TxnStep {
    #[prost(message, tag = "1")]
    #[serde(rename = "put_key")]
    Put(PutKey),
    #[prost(message, tag = "2")]
    #[serde(rename = "delete_key")]
    Delete(DeleteKey),
    #[prost(message, tag = "3")]
    #[serde(rename = "get_key")]
    Get(GetKey),
    #[prost(message, tag = "4")]
    Submit(Submit),
    #[prost(message, tag = "5")]
    Cancel(Cancel),
    #[prost(message, tag = "6")]
    Complete(Complete),
    /// Acquires a lock only if it is available immediately.
    #[prost(message, tag = "7")]
    #[serde(rename = "acquire_lock")]
    Acquire(AcquireLock),
    #[prost(message, tag = "8")]
    #[serde(rename = "release_lock")]
    Release(ReleaseLock),
    #[prost(message, tag = "9")]
    #[serde(rename = "spend")]
    Reserve(Spend),
}

impl TxnStep {
    /// Returns the operation's name as used in the API.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::Delete(_) => "delete",
            Self::Get(_) => "get",
            Self::Submit(_) => "submit",
            Self::Cancel(_) => "cancel",
            Self::Complete(_) => "complete",
            Self::Acquire(_) => "acquire",
            Self::Release(_) => "release",
            Self::Reserve(_) => "reserve",
        }
    }
}

/// Reads a key, including any changes made by earlier operations in the transaction.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GetKey {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub key: String,
}
