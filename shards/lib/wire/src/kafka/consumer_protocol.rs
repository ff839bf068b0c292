//! The metadata that consumers embed in their JoinGroup requests.

use super::{DecodeError, api::Format, field::Field, reader::Reader};

/// The protocol type of groups whose members send subscriptions as their metadata.
pub const PROTOCOL_TYPE: &str = "consumer";

/// Reads the topics of a subscription. Every version starts with them, so unknown versions can be read too.
///
/// # Errors
/// The metadata is not a subscription. That is no reason to close the connection.
pub fn subscribed_topics(metadata: &[u8]) -> Result<Vec<&str>, DecodeError> {
    let reader = &mut Reader::for_request(metadata, Format { version: 0, is_flexible: false });
    let _version = i16::read(reader)?;
    Field::read(reader)
}
