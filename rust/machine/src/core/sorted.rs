//! A sorted map for the rows that one command touches. There are usually one or two, too few to justify a B-tree node.

use std::borrow::Borrow;
use std::cell::Cell;
use std::collections::BTreeMap;

/// Maximum number of bytes that an insertion may shift in the vector before the map switches to the tree.
const MOVED_BYTES_MAX: usize = 24 << 10;

/// A map that keeps its entries in a sorted vector. Inserting shifts later entries, so keep values small or box them. If an
/// insertion would shift too many, all entries move to a B-tree. The last field is the position that was used most recently.
#[derive(Debug)]
pub(crate) struct SortedMap<K, V>(Vec<(K, V)>, BTreeMap<K, V>, Cell<usize>);

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self(Vec::new(), BTreeMap::new(), Cell::new(0))
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    #[inline]
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        // A handler looks up the same entry many times in a row.
        let recent = self.2.get();
        if self.0.get(recent).is_some_and(|(known, _)| known.borrow() == key) { Ok(recent) } else { self.search(key) }
    }

    /// Returns the value of `key` if that is the entry that was used last. This takes so few instructions that it can be inlined at
    /// each of the many places that ask for the same entry again.
    #[inline]
    pub(crate) fn recent_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(self.2.get()).filter(|(known, _)| known == key).map(|(_, value)| value)
    }

    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        let found = match self.0.last() {
            // Fast path for appending, because new tasks arrive in id order.
            Some((last, _)) if last.borrow() < key => Err(self.0.len()),
            _ => self.0.binary_search_by(|(known, _)| known.borrow().cmp(key)),
        };
        let (Ok(at) | Err(at)) = found;
        self.2.set(at);
        found
    }

    #[inline]
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|at| &self.0[at].1).or_else(|| self.1.get(key))
    }

    #[inline]
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.find(key).ok().map(|at| &mut self.0[at].1).or_else(|| self.1.get_mut(key))
    }

    /// Inserts a value, replacing any existing value for the key, and returns a reference to it.
    pub(crate) fn insert(&mut self, key: K, value: V) -> &mut V {
        let at = match self.find(&key) {
            Ok(at) => {
                self.0[at].1 = value;
                at
            }
            Err(at) if size_of_val(&self.0[at..]) > MOVED_BYTES_MAX || !self.1.is_empty() => {
                self.1.extend(self.0.drain(..));
                self.1.remove(&key);
                return self.1.entry(key).or_insert(value);
            }
            Err(at) => {
                self.0.insert(at, (key, value));
                at
            }
        };
        &mut self.0[at].1
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.find(key).ok().map(|at| self.0.remove(at).1).or_else(|| self.1.remove(key))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty() && self.1.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value)).chain(&self.1)
    }

    /// Removes all entries in key order, and keeps the vector's memory.
    pub(crate) fn drain(&mut self, mut each: impl FnMut(K, V)) {
        self.0.drain(..).for_each(|(key, value)| each(key, value));
        while let Some((key, value)) = self.1.pop_first() {
            each(key, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::SortedMap;

    fn drained(mut map: SortedMap<u32, u32>) -> Vec<(u32, u32)> {
        let mut entries = Vec::new();
        map.drain(|key, value| entries.push((key, value)));
        assert_eq!(map.iter().count(), 0);
        entries
    }

    #[test]
    fn many_inserts_at_the_front_switch_to_the_tree() {
        let mut map = SortedMap::default();
        for key in (0..5_000u32).rev() {
            map.insert(key, key);
        }
        *map.insert(7, 0) += 1;
        assert!(map.0.is_empty());
        assert_eq!((map.iter().count(), map.get(&7), map.get(&4_999)), (5_000, Some(&1), Some(&4_999)));
        assert_eq!(map.remove(&0), Some(0));
        assert!(drained(map).into_iter().map(|(key, _)| key).eq(1..5_000));
    }

    #[test]
    fn behaves_like_a_btree_map() {
        let (mut map, mut model) = (SortedMap::default(), BTreeMap::new());
        for step in 0..2_000u32 {
            let key = step.wrapping_mul(2_654_435_761) % 64;
            if step % 3 == 0 {
                assert_eq!(map.remove(&key), model.remove(&key));
            } else {
                *map.insert(key, step) += 1;
                model.insert(key, step + 1);
            }
            assert_eq!(map.get(&(step % 64)), model.get(&(step % 64)));
            assert_eq!(map.get_mut(&key), model.get_mut(&key));
            assert_eq!(map.recent_mut(&key), model.get_mut(&key));
            assert!(map.iter().eq(model.iter()));
        }
        assert!(drained(map).into_iter().eq(model));
    }
}
