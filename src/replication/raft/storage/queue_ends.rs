//! The next offset of every queue in a snapshot, which can list a million light queues.

use std::fmt;

use quorate_base::model::{QueueId, QueueOffset, Topic};
use quorate_store::QueueSeed;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Is stored like `Vec<(String, Vec<u64>)>`: each topic with its offsets in the order of the queues. Needs no allocation per topic.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct QueueEnds {
    names: String,
    offsets: Vec<u64>,
    /// Where each topic begins in `names` and in `offsets`.
    starts: Vec<(usize, usize)>,
}

impl QueueEnds {
    /// The queues of a topic must be added together, in order.
    pub(crate) fn push(&mut self, topic: &str, queue_id: QueueId, offset: QueueOffset) {
        if self.starts.last().is_none_or(|(name, _)| self.names[*name..] != *topic) {
            self.begin(topic);
        }
        let first = self.starts.last().map_or(0, |(_, first)| *first);
        self.offsets.resize(first + queue_id.0 as usize, 0);
        self.offsets.push(offset.0);
    }

    fn begin(&mut self, topic: &str) {
        self.starts.push((self.names.len(), self.offsets.len()));
        self.names.push_str(topic);
    }

    fn topics(&self) -> impl ExactSizeIterator<Item = (&str, &[u64])> {
        self.starts.iter().enumerate().map(|(at, &(name, first))| {
            let (name_end, end) =
                self.starts.get(at + 1).copied().unwrap_or((self.names.len(), self.offsets.len()));
            (&self.names[name..name_end], &self.offsets[first..end])
        })
    }

    /// Returns the queues that have had a message.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = QueueSeed> {
        self.topics().flat_map(|(topic, offsets)| {
            (0u32..).zip(offsets).filter(|(_, offset)| **offset > 0).map(|(id, offset)| QueueSeed {
                topic: Topic::new(topic),
                queue_id: QueueId(id),
                offset: QueueOffset(*offset),
            })
        })
    }
}

impl FromIterator<QueueSeed> for QueueEnds {
    fn from_iter<I: IntoIterator<Item = QueueSeed>>(seeds: I) -> Self {
        let mut seeds = Vec::from_iter(seeds);
        seeds.sort_by(|one, other| (&one.topic, one.queue_id).cmp(&(&other.topic, other.queue_id)));
        let mut ends = Self::default();
        seeds.iter().for_each(|seed| ends.push(seed.topic.as_str(), seed.queue_id, seed.offset));
        ends
    }
}

impl Serialize for QueueEnds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.topics())
    }
}

impl<'de> Deserialize<'de> for QueueEnds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for QueueEnds {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("topics with their offsets")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut topics: A) -> Result<Self, A::Error> {
        while let Some((topic, offsets)) = topics.next_element::<(&str, Vec<u64>)>()? {
            self.begin(topic);
            self.offsets.extend(offsets);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::env::{from_binary, to_binary};

    use super::*;

    #[test]
    fn the_stored_form_is_a_list_of_topics() {
        let seed = |topic, id, offset| QueueSeed {
            topic: Topic::new(topic),
            queue_id: QueueId(id),
            offset: QueueOffset(offset),
        };
        let ends = QueueEnds::from_iter([seed("AB", 0, 1), seed("A", 2, 7), seed("A", 0, 3)]);
        let bytes = to_binary(&vec![("A", vec![3u64, 0, 7]), ("AB", vec![1])]);
        assert_eq!(to_binary(&ends), bytes);
        let read: QueueEnds = from_binary(&bytes).unwrap();
        assert_eq!(Vec::from_iter(read.seeds()), [seed("A", 0, 3), seed("A", 2, 7), seed("AB", 0, 1)]);
    }
}
