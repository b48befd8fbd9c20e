//! Blobs: values that are kept beside the log, and how a stored value refers to one.
//!
//! What always holds: a reference is the JSON member [`REFERENCE`] in exactly that spelling, with the blob's SHA-256 as its
//! value. Only the API writes that spelling, for what a client has declared to be a reference; the same name in a user's own
//! data is stored with a `~` behind it, which answers take away again (invariants.md: text-is-no-reference). So references
//! travel with the bytes of a value wherever apply copies it, and no value is parsed to find them.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use memchr::memmem::Finder;

use crate::command::BlobId;

/// What precedes the SHA-256 of a reference in stored JSON.
pub const REFERENCE: &str = r#""$blob-7f3a9c41e6d2":""#;
const SHA256_DIGITS: usize = 64;

static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(REFERENCE));

/// Whether the bytes, of a value or of a row that holds one, may have a reference.
pub fn may_refer(bytes: &[u8]) -> bool {
    bytes.len() > REFERENCE.len() + SHA256_DIGITS && FINDER.find(bytes).is_some()
}

/// The SHA-256 of each blob that stored JSON refers to.
pub fn references(json: &[u8]) -> BTreeSet<&str> {
    let digits = |at: usize| {
        let (digits, rest) = json[at + REFERENCE.len()..].split_at_checked(SHA256_DIGITS)?;
        std::str::from_utf8(digits).ok().filter(|digits| is_sha256(digits) && rest.starts_with(b"\""))
    };
    FINDER.find_iter(json).filter_map(digits).collect()
}

/// 64 hexadecimal digits in lower case.
pub fn is_sha256(text: &str) -> bool {
    text.len() == SHA256_DIGITS && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

impl BlobId {
    /// The name of its file, on nodes, in a bucket and in backups; `None` where `sha256` is none.
    pub fn file_name(&self) -> Option<String> {
        is_sha256(&self.sha256).then(|| format!("{}-{}", self.sha256, self.create_revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_refers() {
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
    fn a_file_name_is_no_path() {
        let id = |sha256: &str| BlobId { tenant: "t".into(), sha256: sha256.into(), create_revision: 7 };
        assert_eq!(id(&"0".repeat(64)).file_name(), Some(format!("{}-7", "0".repeat(64))));
        assert_eq!(id(&format!("../{}", "0".repeat(61))).file_name(), None);
    }
}
