//! Encodes a Metadata response topic by topic. It may have millions of partitions, which take several times as much
//! memory as structs as on the wire.

use super::{
    Api,
    field::Field,
    metadata::{Response, ResponsePartition, ResponseTopic},
    writer::Writer,
};

/// By this much the lengths of a topic's name and of its partitions can be longer than those of empty ones.
const LENGTHS_GROWTH_BYTES: usize = 4;

/// The topics of a Metadata response, encoded.
#[derive(Debug)]
pub struct MetadataTopics {
    version: i16,
    count: usize,
    bytes: Vec<u8>,
}

impl MetadataTopics {
    /// No topics yet, with memory for this many bytes.
    #[must_use]
    pub fn with_capacity(version: i16, bytes: usize) -> Self {
        Self { version, count: 0, bytes: Vec::with_capacity(bytes) }
    }

    /// Gives the most bytes that a topic takes in this version, for the length of its name and the number of its partitions.
    /// Each of these has one replica.
    pub fn sizer(version: i16) -> impl Fn(usize, usize) -> usize {
        let partition = ResponsePartition { replica_nodes: vec![0], isr_nodes: vec![0], ..Default::default() };
        let [empty, with_one] = [Vec::new(), vec![partition]].map(|partitions| {
            let mut topics = Self::with_capacity(version, 128);
            topics.push(&ResponseTopic { partitions, ..Default::default() });
            topics.bytes.len()
        });
        move |name_bytes, partitions| empty + LENGTHS_GROWTH_BYTES + name_bytes + partitions * (with_one - empty)
    }

    /// Adds a topic.
    pub fn push(&mut self, topic: &ResponseTopic<'_>) {
        topic.write(&mut Writer::begin_part(&mut self.bytes, Api::Metadata.format(self.version)));
        self.count += 1;
    }

    /// The frame of `response` with these topics in place of its own, in three parts.
    ///
    /// # Panics
    /// If the frame reaches 2 GiB.
    #[must_use]
    pub fn into_frame(self, correlation_id: i32, response: &Response<'_>) -> [Vec<u8>; 3] {
        let mut head = Vec::with_capacity(128);
        let mut writer = Writer::begin_frame(&mut head, Api::Metadata.format(self.version));
        correlation_id.write(&mut writer);
        writer.no_tagged_fields();
        if self.version >= 3 {
            response.throttle_time_ms.write(&mut writer);
        }
        response.brokers.write(&mut writer);
        if self.version >= 2 {
            response.cluster_id.write(&mut writer);
        }
        if self.version >= 1 {
            response.controller_id.write(&mut writer);
        }
        writer.array_gap(self.count, self.bytes.len());
        if matches!(self.version, 8..=10) {
            response.cluster_authorized_operations.write(&mut writer);
        }
        if self.version >= 13 {
            response.error_code.write(&mut writer);
        }
        writer.no_tagged_fields();
        let gap = writer.finish_frame()[0];
        let tail = head.split_off(gap);
        [head, self.bytes, tail]
    }
}

#[cfg(test)]
mod tests {
    use queen_testing::Random;

    use super::*;
    use crate::kafka::{append_response, tests::Sample};

    #[test]
    fn the_parts_make_the_frame_of_the_whole_response_in_every_version() {
        let mut random = Random::new(1);
        for version in Api::Metadata.served_versions().flat_map(|version| [version; 20]) {
            let (response, mut whole) = (Response::sample(&mut random), Vec::new());
            append_response(&mut whole, version, 7, &response);
            let mut topics = MetadataTopics::with_capacity(version, 0);
            response.topics.iter().for_each(|topic| topics.push(topic));
            assert_eq!(topics.into_frame(7, &response).concat(), whole, "version {version}");
        }
    }

    #[test]
    fn a_topic_takes_what_the_sizer_says_or_a_few_bytes_less() {
        let partition = ResponsePartition { replica_nodes: vec![1], isr_nodes: vec![1], ..Default::default() };
        let topic = ResponseTopic {
            name: Some("x".repeat(249).into()),
            partitions: vec![partition; 200],
            ..Default::default()
        };
        for version in Api::Metadata.served_versions() {
            let mut topics = MetadataTopics::with_capacity(version, 0);
            topics.push(&topic);
            let spare = MetadataTopics::sizer(version)(249, 200).checked_sub(topics.bytes.len());
            assert!(spare.is_some_and(|spare| spare <= LENGTHS_GROWTH_BYTES), "version {version}: {spare:?}");
        }
    }
}
