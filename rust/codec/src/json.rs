//! Commands as JSON: how a program in another language hands them over.
//!
//! A command is an object with one member, named like it ([`Body::name`]); its value has the fields of the message, with the
//! same names. A field that is left out has the message's default, an unknown one is refused. The functions here are for what
//! JSON says in another way than the message:
//! * 16-byte ids are UUID text, "" for none; hashes and random numbers are hexadecimal digits;
//! * a user's own JSON (`payload`, `result`, `checkpoint`, `value` …) is stored byte for byte as it stands;
//! * amounts and labels are objects, enumerations are names;
//! * an agent and a task have one slot unless they say otherwise.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::TaskId;
use crate::command::{Amount, Body, CapabilityNeed, ConflictRule, KeyRead, Label, Requirements};
use crate::document::DocumentKind;
use crate::rule::Rule;

/// Decodes an array of commands.
///
/// # Errors
/// The text of serde_json's error, with line and column.
pub fn commands(json: &[u8]) -> Result<Vec<Body>, serde_json::Error> {
    serde_json::from_slice(json)
}

/// Decodes `[[task type, requirements]…]`, the requirements as in a submit.
///
/// # Errors
/// The text of serde_json's error, with line and column.
pub fn kinds(json: &[u8]) -> Result<Vec<(String, Requirements)>, serde_json::Error> {
    serde_json::from_slice(json)
}

/// Bytes from a text that is not copied first, and what is said of one that holds none.
struct Parse<F>(F, &'static str);

impl<F: Fn(&str) -> Option<Vec<u8>>> Visitor<'_> for Parse<F> {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u8>, E> {
        (self.0)(text).ok_or_else(|| E::custom(self.1))
    }
}

/// UUID text → 16 bytes, "" → no bytes.
pub(crate) fn id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let parse = |text: &str| if text.is_empty() { Some(Vec::new()) } else { TaskId::parse(text).map(TaskId::to_vec) };
    deserializer.deserialize_str(Parse(parse, "a task id is UUID text"))
}

#[derive(Deserialize)]
struct Id(#[serde(deserialize_with = "id")] Vec<u8>);

pub(crate) fn ids<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
    let ids = Vec::<Id>::deserialize(deserializer)?;
    Ok(ids.into_iter().map(|Id(id)| id).collect())
}

/// Hexadecimal text → bytes.
pub(crate) fn hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let digit = |c: u8| (c as char).to_digit(16).map(|d| d as u8);
    let pair = |p: &[u8]| Some((digit(p[0])? << 4) | digit(*p.get(1)?)?);
    let parse = |text: &str| text.as_bytes().chunks(2).map(pair).collect::<Option<Vec<u8>>>();
    deserializer.deserialize_str(Parse(parse, "expected pairs of hexadecimal digits"))
}

/// Any JSON, as it stands.
pub(crate) fn raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(|value| value.get().as_bytes().to_vec())
}

pub(crate) fn null() -> Vec<u8> {
    b"null".to_vec()
}

/// Any JSON but `null`, which is none.
pub(crate) fn optional_raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let value = Option::<&RawValue>::deserialize(deserializer)?;
    Ok(value.map(|value| value.get().as_bytes().to_vec()))
}

/// Any JSON; `null` is a value like any other.
pub(crate) fn present_raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    raw(deserializer).map(Some)
}

/// The name of an enumeration's variant → its number.
pub(crate) fn named<'de, E: Deserialize<'de> + Into<i32>, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    E::deserialize(deserializer).map(Into::into)
}

pub(crate) fn document_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    let name = String::deserialize(deserializer)?;
    let kind = DocumentKind::from_name(&name).map(|kind| kind as i32);
    kind.ok_or_else(|| D::Error::custom(format!("unknown kind of document {name:?}")))
}

pub(crate) fn rule<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ConflictRule>, D::Error> {
    Rule::deserialize(deserializer).map(|rule| Some(rule.0))
}

/// Members of an object in the order of their names, each as an item.
fn members<'de, V: Deserialize<'de>, T, D: Deserializer<'de>>(
    deserializer: D,
    item: impl Fn(String, V) -> T,
) -> Result<Vec<T>, D::Error> {
    let members = BTreeMap::<String, V>::deserialize(deserializer)?;
    Ok(members.into_iter().map(|(name, value)| item(name, value)).collect())
}

pub(crate) fn amounts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Amount>, D::Error> {
    members(deserializer, |name, amount| Amount { name, amount })
}

const SLOTS: &str = "slots";

pub(crate) fn one_slot() -> Vec<Amount> {
    vec![Amount { name: SLOTS.to_owned(), amount: 1 }]
}

/// Resources of an agent or a task.
pub(crate) fn resources<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Amount>, D::Error> {
    let mut found = amounts(deserializer)?;
    if let Err(place) = found.binary_search_by(|amount| amount.name.as_str().cmp(SLOTS)) {
        found.splice(place..place, one_slot());
    }
    Ok(found)
}

pub(crate) fn labels<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Label>, D::Error> {
    members(deserializer, |key, value| Label { key, value })
}

pub(crate) fn key_reads<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<KeyRead>, D::Error> {
    members(deserializer, |key, revision| KeyRead { key, revision })
}

/// What a task needs of which nothing is said: a slot.
pub(crate) fn any_agent() -> Option<Requirements> {
    Some(Requirements { resources: one_slot(), ..Requirements::default() })
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Need {
    min_bp: u32,
    weight_milli: u32,
}

impl Default for Need {
    fn default() -> Self {
        Self { min_bp: 0, weight_milli: 1000 }
    }
}

pub(crate) fn needs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<CapabilityNeed>, D::Error> {
    members(deserializer, |dimension, need: Need| CapabilityNeed {
        dimension,
        min_bp: need.min_bp,
        weight_milli: need.weight_milli,
    })
}
