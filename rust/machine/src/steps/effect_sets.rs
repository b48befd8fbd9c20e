//! Adds to sets of effects. A set stays small by becoming less exact, so it can match too many effects but never too few.

use std::collections::{BTreeMap, BTreeSet};

use codec::row::{EffectName, EffectSet};

use crate::core::limits::{EFFECT_KEY_MARKS_MAX, EFFECT_SET_BYTES_MAX};

/// What a set does with its keys when it grows too large.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Overflow {
    DropKeys,
    /// The set keeps a short mark of each key. That makes a task's row larger, so only the sets of awaited graphs begin to.
    MarkKeys,
}

/// Both SDKs compute the same mark, with the CRC-32 of their standard libraries.
fn mark_of(key: &str) -> u32 {
    crc32fast::hash(key.as_bytes())
}

fn covers_keys(member: &EffectName, effect: &EffectName) -> bool {
    if member.key_marks.is_empty() {
        return member.key.is_none() || member.key == effect.key;
    }
    let has = |mark: &u32| member.key_marks.binary_search(mark).is_ok();
    match &effect.key {
        Some(key) => has(&mark_of(key)),
        None => !effect.key_marks.is_empty() && effect.key_marks.iter().all(has),
    }
}

pub(super) fn contains(set: &EffectSet, effect: &EffectName) -> bool {
    let covers = |member: &EffectName| {
        let has_digest = member.digest.is_none() || member.digest == effect.digest;
        member.name == effect.name && covers_keys(member, effect) && has_digest
    };
    set.has_all || set.names.iter().any(covers)
}

fn count_marks(set: &EffectSet) -> usize {
    set.names.iter().map(|member| member.key_marks.len()).sum()
}

fn is_too_large(set: &EffectSet) -> bool {
    let marks = count_marks(set);
    marks > EFFECT_KEY_MARKS_MAX || codec::Message::encoded_len(set) > EFFECT_SET_BYTES_MAX + marks * size_of::<u32>()
}

/// Replaces the members that have keys or marks with one member for each name.
fn mark_keys(set: &mut EffectSet) {
    let mut by_name = BTreeMap::<String, BTreeSet<u32>>::new();
    for member in set.names.extract_if(.., |member| member.key.is_some() || !member.key_marks.is_empty()) {
        let marks = by_name.entry(member.name).or_default();
        marks.extend(member.key.as_deref().map(mark_of));
        marks.extend(member.key_marks);
    }
    for (name, marks) in by_name {
        set.names.push(EffectName { name, key_marks: marks.into_iter().collect(), ..EffectName::default() });
    }
    set.names.sort();
}

pub(super) fn insert(set: &mut EffectSet, effect: &EffectName, overflow: Overflow) {
    if contains(set, effect) {
        return;
    }
    set.names.insert(set.names.partition_point(|member| member < effect), effect.clone());
    let begins_to_mark = overflow == Overflow::MarkKeys && is_too_large(set);
    if begins_to_mark || count_marks(set) > 0 {
        mark_keys(set);
    }
    if is_too_large(set) {
        for member in &mut set.names {
            member.key = None;
            member.digest = None;
            member.key_marks.clear();
        }
        set.names.dedup();
    }
    if is_too_large(set) {
        *set = all();
    }
}

pub(super) fn insert_all(set: &mut EffectSet, more: &EffectSet, overflow: Overflow) {
    if more.has_all {
        *set = all();
    }
    more.names.iter().for_each(|effect| insert(set, effect, overflow));
}

pub(super) fn all() -> EffectSet {
    EffectSet { names: Vec::new(), has_all: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(name: usize, key: usize) -> EffectName {
        EffectName { name: format!("effect {name}"), key: Some(key.to_string()), ..EffectName::default() }
    }

    #[test]
    fn a_growing_set_stays_small_and_loses_no_member() {
        for overflow in [Overflow::DropKeys, Overflow::MarkKeys] {
            for (names, has_all) in [(2, false), (1_000, true)] {
                let mut set = EffectSet::default();
                insert(&mut set, &effect(0, 0), overflow);
                assert!(!contains(&set, &effect(0, 1)));
                (0..1_000).for_each(|at| insert(&mut set, &effect(at % names, at), overflow));
                assert!(!is_too_large(&set) && (0..1_000).all(|at| contains(&set, &effect(at % names, at))));
                assert_eq!(contains(&set, &effect(names, 0)), has_all);
            }
        }
    }

    #[test]
    fn marks_tell_new_keys_apart_up_to_their_limit_and_pass_to_other_sets() {
        let mut set = EffectSet::default();
        (0..EFFECT_KEY_MARKS_MAX).for_each(|key| insert(&mut set, &effect(0, key), Overflow::MarkKeys));
        let mut copy = EffectSet::default();
        insert_all(&mut copy, &set, Overflow::DropKeys);
        assert!(contains(&copy, &effect(0, 7)) && !contains(&copy, &effect(0, 9_000)));

        insert(&mut copy, &effect(0, 9_000), Overflow::DropKeys);
        assert_eq!(copy.names, [EffectName { name: "effect 0".into(), ..EffectName::default() }]);
    }

    #[test]
    fn a_mark_is_the_crc_that_the_sdks_compute() {
        assert_eq!(mark_of("123456789"), 0xCBF4_3926);
    }
}
