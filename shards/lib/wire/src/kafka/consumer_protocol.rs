//! What classic consumers embed in JoinGroup and SyncGroup: their subscriptions and their assignments.
//!
//! Both begin with a version. Later versions only add fields at the end, so unknown ones can be read too.

use super::{DecodeError, api::Format, field::Field, reader::Reader, writer::Writer};

const FORMAT: Format = Format { version: 0, is_flexible: false };

/// The newest version of both.
const VERSION_MAX: i16 = 3;

/// The protocol type of groups whose members send subscriptions as their metadata.
pub const PROTOCOL_TYPE: &str = "consumer";

/// Reads the topics of a subscription. Every version starts with them, so unknown versions can be read too.
///
/// # Errors
/// The metadata is not a subscription. That is no reason to close the connection.
pub fn subscribed_topics(metadata: &[u8]) -> Result<Vec<&str>, DecodeError> {
    let reader = &mut Reader::for_request(metadata, FORMAT);
    let _version = i16::read(reader)?;
    Field::read(reader)
}

/// The partitions of topics, which go by their names.
pub type NamedPartitions<'a> = Vec<(&'a str, Vec<i32>)>;

/// The metadata of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription<'a> {
    /// Its version.
    pub version: i16,
    /// The topics that it wants to read.
    pub topics: Vec<&'a str>,
    /// The partitions that it keeps reading during the rebalance. From version 1 on.
    pub owned: NamedPartitions<'a>,
    /// Its `client.rack`. From version 3 on.
    pub rack_id: Option<&'a str>,
}

impl<'a> Subscription<'a> {
    /// Reads the metadata of a protocol in JoinGroup.
    ///
    /// # Errors
    /// It is not a subscription.
    pub fn decode(metadata: &'a [u8]) -> Result<Self, DecodeError> {
        let reader = &mut Reader::for_request(metadata, FORMAT);
        let (version, topics) = (i16::read(reader)?, Field::read(reader)?);
        let _user_data = reader.bytes()?;
        let owned = if version >= 1 { read_partitions(reader)? } else { Vec::new() };
        let _generation = if version >= 2 { i32::read(reader)? } else { -1 };
        Ok(Self { version, topics, owned, rack_id: if version >= 3 { reader.string()? } else { None } })
    }
}

/// What a consumer gets in SyncGroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment<'a> {
    /// Its partitions.
    pub partitions: NamedPartitions<'a>,
    /// What only its assignor understands.
    pub user_data: Option<&'a [u8]>,
}

impl<'a> Assignment<'a> {
    /// Reads an assignment. A member that the leader has left out gets no bytes, which stand for an empty one.
    ///
    /// # Errors
    /// The bytes are something else.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let reader = &mut Reader::for_request(bytes, FORMAT);
        let _version = i16::read(reader)?;
        Ok(Self { partitions: read_partitions(reader)?, user_data: reader.bytes()? })
    }

    /// The bytes for a consumer whose subscription has this version.
    pub fn encode(&self, version: i16) -> Vec<u8> {
        let mut bytes = Vec::new();
        let writer = &mut Writer::begin_part(&mut bytes, FORMAT);
        version.clamp(0, VERSION_MAX).write(writer);
        writer.length(Some(self.partitions.len()));
        for (topic, indexes) in &self.partitions {
            topic.write(writer);
            indexes.write(writer);
        }
        writer.bytes(self.user_data);
        bytes
    }
}

fn read_partitions<'a>(reader: &mut Reader<'a>) -> Result<NamedPartitions<'a>, DecodeError> {
    let topic_bytes_min = size_of::<i16>() + size_of::<i32>();
    let topics = reader.array_length(topic_bytes_min, false)?.unwrap_or(0);
    (0..topics).map(|_| Ok((Field::read(reader)?, Field::read(reader)?))).collect()
}
