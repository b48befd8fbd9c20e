//! Blobs, which are values stored outside the log, and the format in which a stored value refers to one.
//!
//! A reference is a JSON field spelled exactly as in [`REFERENCE`], whose value is the blob's SHA-256. Only the API writes that
//! spelling, and only for values that a client has declared to be references. If a user's own data contains the same name, it is
//! stored with a trailing `~`, which is removed again in responses (invariants.md: text-is-no-reference). References therefore
//! travel with a value's bytes wherever the state machine copies them, and can be found without parsing the value.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use crate::command::BlobId;

/// The bytes that precede the SHA-256 of a blob reference in stored JSON.
pub const REFERENCE: &str = r#""$blob-7f3a9c41e6d2":""#;
/// The name of the field in [`REFERENCE`].
pub const MEMBER: &str = "$blob-7f3a9c41e6d2";
const SHA256_DIGITS: usize = 64;

static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(REFERENCE));

/// Returns whether a value, or a row that contains one, may contain a blob reference. This is a fast pre-check.
pub fn may_refer(bytes: &[u8]) -> bool {
    bytes.len() > REFERENCE.len() + SHA256_DIGITS && FINDER.find(bytes).is_some()
}

/// Returns the SHA-256 of each blob that the stored JSON refers to.
pub fn references(json: &[u8]) -> BTreeSet<&str> {
    let digits = |at: usize| {
        let (digits, rest) = json[at + REFERENCE.len()..].split_at_checked(SHA256_DIGITS)?;
        std::str::from_utf8(digits).ok().filter(|digits| is_sha256(digits) && rest.starts_with(b"\""))
    };
    FINDER.find_iter(json).filter_map(digits).collect()
}

/// Returns whether `text` consists of exactly 64 lowercase hexadecimal digits.
pub fn is_sha256(text: &str) -> bool {
    text.len() == SHA256_DIGITS && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

impl BlobId {
    /// Returns the blob's file name, as used on nodes, in buckets and in backups, or `None` if `sha256` is not a valid hash.
    pub fn file_name(&self) -> Option<String> {
        is_sha256(&self.sha256).then(|| format!("{}-{}", self.sha256, self.create_revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_is_a_reference() {
        let (a, b) = ("a".repeat(64), "b".repeat(64));
        let json = format!(r#"[{{{REFERENCE}{b}"}}, {{"bytes": 1, {REFERENCE}{a}"}}, {{{REFERENCE}{b}"}}]"#);
        assert_eq!(Vec::from_iter(references(json.as_bytes())), [&a, &b]);
        let escaped = json.replace('$', "\\u0024");
        let quoted = serde_json::to_string(&json).expect("text");
        let shown = json.replace("-7f3a9c41e6d2", "");
        for text in [escaped, quoted, shown, format!("{{{REFERENCE}{a}0\"}}"), format!("{{{REFERENCE}{}", &a[1..])] {
            assert!(references(text.as_bytes()).is_empty(), "{text}");
        }
    }

    #[test]
    fn file_name_cannot_contain_a_path() {
        let id = |sha256: &str| BlobId { tenant: "t".into(), sha256: sha256.into(), create_revision: 7 };
        assert_eq!(id(&"0".repeat(64)).file_name(), Some(format!("{}-7", "0".repeat(64))));
        assert_eq!(id(&format!("../{}", "0".repeat(61))).file_name(), None);
    }
}
