//! Glob patterns over resource names. `*` matches any sequence of characters, and there is no way to match a literal `*`.

use std::sync::Arc;

/// A pattern, split into its literal prefix and the rest from the first `*` onwards. The rest is empty for a plain name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    /// Shared, because several indexes refer to the same pattern of a waiting task.
    pub literal: Arc<[u8]>,
    pub rest: Box<[u8]>,
}

impl Pattern {
    /// Parses a pattern. `scope` is prepended to the literal prefix, so patterns in different scopes never overlap.
    pub fn new(scope: &[u8], text: &str) -> Self {
        let (literal, rest) = text.split_at(text.find('*').unwrap_or(text.len()));
        Self { literal: [scope, literal.as_bytes()].concat().into(), rest: rest.as_bytes().into() }
    }

    pub fn is_name(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns whether some name matches both this pattern and the given one.
    pub fn meets(&self, literal: &[u8], rest: &[u8]) -> bool {
        match (self.rest.is_empty(), rest.is_empty()) {
            (true, true) => *self.literal == *literal,
            (true, false) => covers(literal, rest, &self.literal),
            (false, true) => covers(&self.literal, &self.rest, literal),
            // Both patterns contain `*`, which can match whatever the other pattern has in the middle. They therefore overlap if
            // their literal beginnings are compatible and their literal endings are too.
            (false, false) => {
                let (long, short) =
                    if literal.len() > self.literal.len() { (literal, &*self.literal) } else { (&*self.literal, literal) };
                let (own, other) = (after_last_star(&self.rest), after_last_star(rest));
                long.starts_with(short) && (own.ends_with(other) || other.ends_with(own))
            }
        }
    }
}

fn after_last_star(rest: &[u8]) -> &[u8] {
    rest.iter().rposition(|byte| *byte == b'*').map_or(rest, |at| &rest[at + 1..])
}

/// Returns whether `name` matches the pattern formed by `literal` and `rest`.
fn covers(literal: &[u8], rest: &[u8], name: &[u8]) -> bool {
    let Some(mut left) = name.strip_prefix(literal) else { return false };
    let mut parts = rest.split(|byte| *byte == b'*').skip(1).peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return left.ends_with(part);
        }
        let found = if part.is_empty() { Some(0) } else { left.windows(part.len()).position(|window| window == part) };
        let Some(at) = found else { return false };
        left = &left[at + part.len()..];
    }
    left.is_empty()
}

/// Returns whether some name matches both patterns.
pub fn meet(one: &str, other: &str) -> bool {
    let other = Pattern::new(b"", other);
    Pattern::new(b"", one).meets(&other.literal, &other.rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn meet(one: &str, other: &str) -> bool {
        let (one, other) = (Pattern::new(b"", one), Pattern::new(b"", other));
        let found = one.meets(&other.literal, &other.rest);
        assert_eq!(found, other.meets(&one.literal, &one.rest), "{one:?} and {other:?}");
        found
    }

    #[test]
    fn patterns_overlap_if_a_name_matches_both() {
        for (one, other) in [
            ("a", "a"),
            ("doc:*", "doc:42"),
            ("doc:*", "doc:"),
            ("doc:*", "d*"),
            ("a*b*c", "axbxbc"),
            ("a*c", "abc*"),
            ("a*b*c", "ab*c"),
            ("a**", "a"),
        ] {
            assert!(meet(one, other), "{one} and {other}");
        }
        for (one, other) in
            [("a", "b"), ("a", "ab"), ("doc:*", "dox:1"), ("a*c", "ab"), ("a*x", "a*y"), ("ab*", "ac*"), ("a*b*b", "ab")]
        {
            assert!(!meet(one, other), "{one} and {other}");
        }
    }

    /// A brute-force reference for `meet` that tries every short name.
    fn by_trial(one: &str, other: &str) -> bool {
        let stands_for = |pattern: &str, name: &str| {
            fn matches(pattern: &[u8], name: &[u8]) -> bool {
                match pattern.split_first() {
                    None => name.is_empty(),
                    Some((b'*', rest)) => (0..=name.len()).any(|at| matches(rest, &name[at..])),
                    Some((byte, rest)) => name.split_first().is_some_and(|(first, name)| first == byte && matches(rest, name)),
                }
            }
            matches(pattern.as_bytes(), name.as_bytes())
        };
        (0..=9usize).any(|length| {
            (0..1u32 << length).any(|bits| {
                let name: String = (0..length).map(|at| if bits >> at & 1 == 0 { 'a' } else { 'b' }).collect();
                stands_for(one, &name) && stands_for(other, &name)
            })
        })
    }

    proptest! {
        #[test]
        fn overlap_agrees_with_brute_force(one in "[ab*]{1,4}", other in "[ab*]{1,4}") {
            prop_assert_eq!(meet(&one, &other), by_trial(&one, &other), "{} and {}", one, other);
        }
    }
}
