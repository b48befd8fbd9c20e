//! What operators do, on record.

use prost::Message;
use serde::Deserialize;

/// Records a call that changed something for others, beside the command that it made. Texts beyond 255 bytes are cut.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Audit {
    /// Whose things were changed; "" for the cluster's own.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// Id of the token that was shown.
    #[prost(string, tag = "2")]
    pub by: String,
    /// The call: `PUT /settings`.
    #[prost(string, tag = "3")]
    pub action: String,
    /// What it named: an id, or "".
    #[prost(string, tag = "4")]
    pub subject: String,
    #[prost(string, tag = "5")]
    pub detail: String,
}
