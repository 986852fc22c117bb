//! A sorted map whose clones share their entries until one of them changes.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Most entries of a chunk, and so the most that one change copies.
const CHUNK_MAX: usize = 128;

/// A sorted map with a constant-time clone.
///
/// The entries are in sorted, non-empty chunks. The first change after a clone copies the list of chunks, and the first
/// change of each chunk copies that chunk. Without a clone, a change copies nothing.
#[derive(Debug, Clone)]
pub(super) struct SharedMap<K, V> {
    chunks: Arc<Vec<Chunk<K, V>>>,
    len: usize,
}

type Chunk<K, V> = Arc<Vec<(K, V)>>;

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.chunks.first()?;
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &self.chunks[chunk][at].1)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, at) = self.find(key);
        at.ok().map(|at| &mut self.chunk_mut(chunk)[at].1)
    }

    /// Returns the value of a key, after inserting the default if there is none.
    pub(super) fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }

    pub(super) fn get_or_insert_with(&mut self, key: &K, new: impl FnOnce() -> V) -> &mut V {
        let (chunk, at) = match self.find(key) {
            (chunk, Ok(at)) => (chunk, at),
            (chunk, Err(at)) => self.insert_at(chunk, at, (key.clone(), new())),
        };
        &mut self.chunk_mut(chunk)[at].1
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            (chunk, Ok(at)) => self.chunk_mut(chunk)[at].1 = value,
            (chunk, Err(at)) => {
                self.insert_at(chunk, at, (key, value));
            }
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, at) = self.find(key);
        let at = at.ok()?;
        let (_, value) = self.chunk_mut(chunk).remove(at);
        if self.chunks[chunk].is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        }
        self.len -= 1;
        Some(value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the keys from `first` on.
    pub(super) fn keys_from<'a>(&'a self, first: &K) -> impl Iterator<Item = &'a K> + use<'a, K, V> {
        let (chunk, Ok(at) | Err(at)) = self.find(first);
        self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(at).map(|(key, _)| key)
    }

    /// Returns the chunk that a key belongs to, and where the key is in it or would be inserted.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        let chunk = self.chunks.partition_point(|chunk| chunk[0].0 <= *key).saturating_sub(1);
        let entries = self.chunks.get(chunk);
        (chunk, entries.map_or(Err(0), |entries| entries.binary_search_by(|(other, _)| other.cmp(key))))
    }

    /// Returns where the entry is afterwards.
    fn insert_at(&mut self, chunk: usize, at: usize, entry: (K, V)) -> (usize, usize) {
        self.len += 1;
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(entries) = chunks.get_mut(chunk).map(Arc::make_mut) else {
            *chunks = vec![Arc::new(vec![entry])];
            return (0, 0);
        };
        entries.insert(at, entry);
        if entries.len() < CHUNK_MAX {
            return (chunk, at);
        }
        let half = CHUNK_MAX / 2;
        let upper = entries.split_off(half);
        entries.shrink_to_fit();
        chunks.insert(chunk + 1, Arc::new(upper));
        if at < half { (chunk, at) } else { (chunk + 1, at - half) }
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<(K, V)> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk])
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut sorted = BTreeMap::from_iter(entries).into_iter();
        let len = sorted.len();
        let next_chunk =
            || Some(Vec::from_iter(sorted.by_ref().take(CHUNK_MAX / 2))).filter(|chunk| !chunk.is_empty());
        Self { chunks: Arc::new(std::iter::from_fn(next_chunk).map(Arc::new).collect()), len }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_and_its_earlier_clones_behave_like_separate_sorted_maps() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut map, mut model) = (SharedMap::<u32, u32>::default(), BTreeMap::new());
        let mut clones = Vec::new();
        for step in 0..30_000 {
            let key = random.u32(..1000);
            // The last third empties the map again.
            match if step < 20_000 { random.u8(..4) } else { 0 } {
                0 => assert_eq!(map.remove(&key), model.remove(&key)),
                1 => {
                    map.insert(key, step);
                    model.insert(key, step);
                }
                2 => {
                    *map.get_or_default(&key) += 1;
                    *model.entry(key).or_default() += 1;
                }
                _ => {
                    assert_eq!(map.get_mut(&key).map(std::mem::take), model.get_mut(&key).map(std::mem::take))
                }
            }
            assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
            if step % 250 == 0 {
                assert!(map.keys_from(&key).eq(model.range(key..).map(|(key, _)| key)));
                clones.push((map.clone(), model.clone()));
            }
        }
        assert!(clones.iter().all(|(map, model)| map.iter().eq(model)));
    }

    #[test]
    fn a_change_after_a_clone_copies_one_chunk() {
        let mut map: SharedMap<u32, u32> = (0..10_000).map(|key| (key, key)).collect();
        let clone = map.clone();
        map.insert(5000, 0);
        let copied =
            map.chunks.iter().zip(clone.chunks.iter()).filter(|(one, other)| !Arc::ptr_eq(one, other));
        assert_eq!(copied.count(), 1);
    }
}
