//! A map whose entries expire, with a limit on their number.

use std::{collections::VecDeque, hash::Hash};

use hashbrown::HashMap;

/// Keys with a value each, the oldest of which are forgotten.
#[derive(Debug)]
pub(crate) struct Recent<K, V> {
    /// When each key was inserted, and its value.
    values: HashMap<K, (u64, V)>,
    /// Every key with the time of its insertion. A key that was removed since is still here.
    order: VecDeque<(u64, K)>,
    kept_ms: u64,
    keys_max: usize,
}

impl<K: Clone + Eq + Hash, V> Recent<K, V> {
    pub(crate) fn new(kept_ms: u64, keys_max: usize) -> Self {
        Self { values: HashMap::new(), order: VecDeque::new(), kept_ms, keys_max }
    }

    /// Remembers a key, or returns the value that it has already.
    pub(crate) fn insert(&mut self, now_ms: u64, key: K, value: V) -> Option<&mut V> {
        while self.order.len() >= self.keys_max
            || self.order.front().is_some_and(|(at_ms, _)| at_ms + self.kept_ms <= now_ms)
        {
            let Some((at_ms, oldest)) = self.order.pop_front() else { break };
            if self.values.get(&oldest).is_some_and(|(inserted_ms, _)| *inserted_ms == at_ms) {
                self.values.remove(&oldest);
            }
        }
        if !self.values.contains_key(&key) {
            self.order.push_back((now_ms, key.clone()));
            self.values.insert(key, (now_ms, value));
            return None;
        }
        self.values.get_mut(&key).map(|(_, value)| value)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key).map(|(_, value)| value)
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.values.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_forgotten_after_a_while_and_beyond_the_limit() {
        let mut recent = Recent::new(10, 3);
        assert!(recent.insert(0, 'a', 1).is_none());
        assert_eq!(recent.insert(9, 'a', 2), Some(&mut 1));
        assert!(recent.insert(10, 'a', 2).is_none());
        for (at_ms, key) in [(10, 'b'), (11, 'c'), (11, 'd')] {
            assert!(recent.insert(at_ms, key, 0).is_none());
        }
        assert!(recent.insert(12, 'a', 3).is_none(), "the oldest made room");
        recent.remove(&'a');
        assert!(recent.insert(12, 'a', 3).is_none());
    }
}
