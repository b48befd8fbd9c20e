//! Gives equal JSON values one spelling: sorted keys, no spaces, and the same escapes. Numbers keep their digits.

use std::collections::BTreeMap;

use codec::blob::{MEMBER, references};
use serde_json::value::RawValue;

/// A value that is nested deeper keeps its spelling.
const DEPTH_MAX: usize = 64;
/// The fields of a blob reference that say nothing about the content, and that a client may leave out.
const BLOB_DETAILS: [&str; 2] = ["bytes", "tenant"];

/// Text that cannot be parsed is returned unchanged.
pub(super) fn canonical(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    write(&mut out, json.trim_ascii(), 0);
    out
}

fn write(out: &mut Vec<u8>, json: &[u8], depth: usize) {
    let has_one_spelling = !json.iter().any(|byte| matches!(byte, b'{' | b'\\') || byte.is_ascii_whitespace());
    let written = match json.first() {
        _ if has_one_spelling || depth > DEPTH_MAX => None,
        Some(b'{') => serde_json::from_slice(json).ok().map(|members| write_object(out, json, members, depth)),
        Some(b'[') => serde_json::from_slice(json).ok().map(|items| write_array(out, items, depth)),
        _ => serde_json::from_slice(json).ok().map(|text| write_text(out, text)),
    };
    if written.is_none() {
        out.extend_from_slice(json);
    }
}

fn write_object(out: &mut Vec<u8>, json: &[u8], mut members: BTreeMap<String, &RawValue>, depth: usize) {
    // A user's key can be unescaped to the same name, so the reference must also be there as it is spelled.
    if members.get(MEMBER).is_some_and(|sha256| references(json).contains(sha256.get().trim_matches('"'))) {
        members.retain(|name, _| !BLOB_DETAILS.contains(&name.as_str()));
        out.push(b'&');
    }
    out.push(b'{');
    for (name, value) in members {
        write_text(out, name);
        write(out, value.get().as_bytes(), depth + 1);
        out.push(b',');
    }
    out.push(b'}');
}

fn write_array(out: &mut Vec<u8>, items: Vec<&RawValue>, depth: usize) {
    out.push(b'[');
    for (at, item) in items.into_iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        write(out, item.get().as_bytes(), depth + 1);
    }
    out.push(b']');
}

fn write_text(out: &mut Vec<u8>, text: String) {
    out.extend(serde_json::Value::String(text).to_string().bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_equal(one: &str, other: &str) -> bool {
        canonical(one.as_bytes()) == canonical(other.as_bytes())
    }

    #[test]
    fn the_order_of_keys_and_the_spelling_do_not_count() {
        assert!(are_equal(r#"{"a":[1,{"x":1,"y":"é"}],"b":null}"#, r#" { "b": null, "a": [1, {"y": "\u00e9", "x": 1}] }"#));
        assert!(are_equal(r#"[1,"a/b",[]]"#, "[ 1,\n\"a\\/b\", [ ] ]"));
    }

    #[test]
    fn different_values_stay_different() {
        let values = [
            "1",
            "1.0",
            "\"1\"",
            "[1,2]",
            "[2,1]",
            "[12]",
            r#"{"a":1}"#,
            r#"{"a":{}}"#,
            r#"{"a b":1}"#,
            r#"{"ab":1}"#,
            r#"{"n": 100000000000000000000001}"#,
            r#"{"n": 100000000000000000000002}"#,
            r#""\ud800""#,
            r#""\ud801""#,
        ];
        let spellings: std::collections::BTreeSet<_> = values.iter().map(|json| canonical(json.as_bytes())).collect();
        assert_eq!(spellings.len(), values.len());
    }

    #[test]
    fn a_file_counts_by_its_content_and_text_cannot_imitate_it() {
        let blob = format!(r#"{{"{MEMBER}":"{}"}}"#, "a".repeat(64));
        assert!(are_equal(&blob, &blob.replace('}', r#","bytes":5,"tenant":"t"}"#)));
        assert!(!are_equal(&blob, &blob.replace('}', r#","json":true}"#)));
        assert!(!are_equal(&blob, &blob.replace('$', "\\u0024")));
    }
}
