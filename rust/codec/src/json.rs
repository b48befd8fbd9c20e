//! Decodes commands from JSON, the form in which code in other languages submits them.
//!
//! A command is an object with a single field named after the command (see [`Body::name`]). Its value has the same fields as the
//! protobuf message. Omitted fields get their defaults, and unknown fields are rejected. The functions here handle the cases in
//! which the JSON differs from the message:
//! * 16-byte ids are UUID strings, with "" for none. Hashes and random numbers are hexadecimal strings.
//! * The user's own JSON (`payload`, `result`, `checkpoint`, `value` and so on) is stored byte for byte.
//! * Amounts and labels are objects, and enumerations are names.
//! * Agents and tasks have one slot by default.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::TaskId;
use crate::command::{Amount, Body, CapabilityNeed, ConflictRule, KeyRead, Label, Requirements};
use crate::document::DocumentKind;
use crate::rule::Rule;

/// Decodes a JSON array of commands.
///
/// # Errors
/// Returns serde_json's error, which includes the position.
pub fn commands(json: &[u8]) -> Result<Vec<Body>, serde_json::Error> {
    // Checking the encoding once is faster than serde_json's check of every string.
    serde_json::from_str(std::str::from_utf8(json).map_err(Error::custom)?)
}

/// Decodes a JSON array of `[task_type, requirements]` pairs. The requirements have the same form as in a submission.
///
/// # Errors
/// Returns serde_json's error, which includes the line and column.
pub fn kinds(json: &[u8]) -> Result<Vec<(String, Requirements)>, serde_json::Error> {
    serde_json::from_slice(json)
}

/// A visitor that parses a borrowed string into bytes. The second field is the error message for invalid input.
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

/// Deserializes a UUID string to 16 bytes, or an empty string to no bytes.
pub(crate) fn id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let parse = |text: &str| if text.is_empty() { Some(Vec::new()) } else { TaskId::parse(text).map(TaskId::to_vec) };
    deserializer.deserialize_str(Parse(parse, "a task id must be a UUID such as 0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"))
}

#[derive(Deserialize)]
struct Id(#[serde(deserialize_with = "id")] Vec<u8>);

pub(crate) fn ids<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
    let ids = Vec::<Id>::deserialize(deserializer)?;
    Ok(ids.into_iter().map(|Id(id)| id).collect())
}

/// Deserializes a hexadecimal string to bytes.
pub(crate) fn hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let digit = |c: u8| (c as char).to_digit(16).map(|d| d as u8);
    let pair = |p: &[u8]| Some((digit(p[0])? << 4) | digit(*p.get(1)?)?);
    let parse = |text: &str| {
        let mut bytes = Vec::with_capacity(text.len() / 2);
        for digits in text.as_bytes().chunks(2) {
            bytes.push(pair(digits)?);
        }
        Some(bytes)
    };
    deserializer.deserialize_str(Parse(parse, "expected pairs of hexadecimal digits"))
}

/// Captures any JSON value as raw bytes.
pub(crate) fn raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(|value| value.get().as_bytes().to_vec())
}

/// Captures each item of a JSON array as raw bytes.
pub(crate) fn raws<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Vec<u8>>, D::Error> {
    Ok(Vec::<&RawValue>::deserialize(deserializer)?.into_iter().map(|value| value.get().as_bytes().to_vec()).collect())
}

pub(crate) fn null() -> Vec<u8> {
    b"null".to_vec()
}

/// Captures any JSON value as raw bytes, but maps `null` to `None`.
pub(crate) fn optional_raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    let value = Option::<&RawValue>::deserialize(deserializer)?;
    Ok(value.map(|value| value.get().as_bytes().to_vec()))
}

/// Captures any JSON value, including `null`, as `Some` raw bytes.
pub(crate) fn present_raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<u8>>, D::Error> {
    raw(deserializer).map(Some)
}

/// Deserializes the name of an enum variant to its number.
pub(crate) fn named<'de, E: Deserialize<'de> + Into<i32>, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    E::deserialize(deserializer).map(Into::into)
}

pub(crate) fn document_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    let name = String::deserialize(deserializer)?;
    let kind = DocumentKind::from_name(&name).map(|kind| kind as i32);
    kind.ok_or_else(|| {
        D::Error::custom(format!("the document kind must be settings, tenant, pause, template, schedule or token, got {name:?}"))
    })
}

pub(crate) fn rule<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ConflictRule>, D::Error> {
    Rule::deserialize(deserializer).map(|rule| Some(rule.0))
}

/// Deserializes an object to a list sorted by field name, using `item` to build each element.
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

/// Deserializes the resources of an agent or task, adding one slot if `slots` is not given.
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

/// Returns the default requirements of a task, which are a single slot.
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
