//! The rules for names of queues, partitions and consumer groups, on the ephemeral routes and on the durable ones. They
//! are the same for bodies, queries and path segments. The data shard checks the segments of a route's path with this
//! module.

use crate::body::BodyError;

/// The longest name on the ephemeral routes, in bytes of UTF-8.
pub const NAME_BYTES_MAX: usize = 512;

/// The longest name of a durable queue, in characters.
pub const QUEUE_CHARS_MAX: usize = 255;

/// The longest name of a durable partition or consumer group, in bytes of UTF-8.
pub const PARTITION_BYTES_MAX: usize = 2048;

/// The longest transaction id, in bytes of UTF-8.
pub const TRANSACTION_ID_BYTES_MAX: usize = 65_535;

/// Why a name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name has no bytes.
    #[error("is empty")]
    Empty,
    /// More than [`NAME_BYTES_MAX`] bytes.
    #[error("is longer than {NAME_BYTES_MAX} bytes")]
    TooLong,
    /// More than [`QUEUE_CHARS_MAX`] characters.
    #[error("is longer than {QUEUE_CHARS_MAX} characters")]
    LongQueue,
    /// More than [`PARTITION_BYTES_MAX`] bytes.
    #[error("is longer than {PARTITION_BYTES_MAX} bytes")]
    LongPartition,
    /// More than [`TRANSACTION_ID_BYTES_MAX`] bytes.
    #[error("is longer than {TRANSACTION_ID_BYTES_MAX} bytes")]
    LongTransactionId,
    /// A control character: U+0000 to U+001F; on the ephemeral routes U+007F too.
    #[error("holds a control character")]
    Control,
    /// Half of a surrogate pair, written as an escape. UTF-8 cannot encode it.
    #[error("holds half of a surrogate pair")]
    LoneSurrogate,
}

/// Checks a name on the ephemeral routes, which the client sent as `field`.
///
/// # Errors
/// [`BodyError::Name`] with the field, if the name is empty, longer than [`NAME_BYTES_MAX`] bytes, or has a control
/// character.
pub fn check(field: &'static str, name: &str) -> Result<(), BodyError> {
    let fault = if name.is_empty() {
        NameError::Empty
    } else if name.len() > NAME_BYTES_MAX {
        NameError::TooLong
    } else if name.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
        NameError::Control
    } else {
        return Ok(());
    };
    Err(BodyError::Name { field, fault })
}

/// Checks the name of a durable queue: 1 to [`QUEUE_CHARS_MAX`] characters.
///
/// # Errors
/// [`BodyError::Name`] with the field, if the name is empty, too long, or has a control character.
pub fn check_queue(field: &'static str, name: &str) -> Result<(), BodyError> {
    let fault = if name.is_empty() {
        NameError::Empty
    } else if name.len() > QUEUE_CHARS_MAX && name.chars().count() > QUEUE_CHARS_MAX {
        NameError::LongQueue
    } else {
        return check_no_control(field, name);
    };
    Err(BodyError::Name { field, fault })
}

/// Checks the name of a durable partition or group: any string of up to [`PARTITION_BYTES_MAX`] bytes, which may be
/// empty.
///
/// # Errors
/// [`BodyError::Name`] with the field, if the name is too long or has a control character.
pub fn check_partition(field: &'static str, name: &str) -> Result<(), BodyError> {
    if name.len() > PARTITION_BYTES_MAX {
        return Err(BodyError::Name { field, fault: NameError::LongPartition });
    }
    check_no_control(field, name)
}

/// Checks the transaction id of a push: any string of up to [`TRANSACTION_ID_BYTES_MAX`] bytes, which may be empty.
///
/// # Errors
/// [`BodyError::Name`] with the field, if the id is too long or has a control character.
pub fn check_transaction_id(field: &'static str, id: &str) -> Result<(), BodyError> {
    if id.len() > TRANSACTION_ID_BYTES_MAX {
        return Err(BodyError::Name { field, fault: NameError::LongTransactionId });
    }
    check_no_control(field, id)
}

/// Checks that `text` has no character below U+0020.
fn check_no_control(field: &'static str, text: &str) -> Result<(), BodyError> {
    if text.bytes().any(|byte| byte < 0x20) {
        return Err(BodyError::Name { field, fault: NameError::Control });
    }
    Ok(())
}

/// The beginning of a name that a client has made up, for an error message.
pub(crate) fn excerpt(name: &str) -> String {
    let end = name.floor_char_boundary(NAME_BYTES_MAX);
    if end < name.len() { format!("{}…", &name[..end]) } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::{NAME_BYTES_MAX, NameError, check, check_partition, check_queue, check_transaction_id};
    use crate::body::BodyError;

    fn fault(name: &str) -> Option<NameError> {
        match check("queue", name) {
            Ok(()) => None,
            Err(BodyError::Name { field: "queue", fault }) => Some(fault),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_name_has_1_to_512_bytes() {
        assert_eq!(fault(""), Some(NameError::Empty));
        assert_eq!(fault("q"), None);
        assert_eq!(fault(&"q".repeat(NAME_BYTES_MAX)), None);
        assert_eq!(fault(&"q".repeat(NAME_BYTES_MAX + 1)), Some(NameError::TooLong));
        // Bytes count, not characters: 171 euro signs are 513 bytes.
        assert_eq!(fault(&"€".repeat(171)), Some(NameError::TooLong));
    }

    #[test]
    fn a_name_holds_no_control_character() {
        for control in ["a\0", "\u{1f}b", "\n", "c\u{7f}"] {
            assert_eq!(fault(control), Some(NameError::Control), "{control:?}");
        }
        // U+0085 is a control character in Unicode, but the rule allows it.
        assert_eq!(fault("\u{85} ~:/.é"), None);
    }

    #[test]
    fn a_durable_queue_has_1_to_255_characters_of_any_size() {
        for name in ["q", "a b/c:é", &"€".repeat(255), "\u{7f}"] {
            assert_eq!(check_queue("queue", name), Ok(()), "{name}");
        }
        for (name, fault) in
            [("", NameError::Empty), (&"€".repeat(256), NameError::LongQueue), ("a\0", NameError::Control)]
        {
            assert_eq!(check_queue("queue", name), Err(BodyError::Name { field: "queue", fault }), "{name}");
        }
    }

    #[test]
    fn a_durable_partition_and_a_transaction_id_may_be_empty() {
        assert_eq!(check_partition("partition", ""), Ok(()));
        assert_eq!(check_partition("partition", &"p".repeat(2048)), Ok(()));
        let fault = |fault| Err(BodyError::Name { field: "partition", fault });
        assert_eq!(check_partition("partition", &"p".repeat(2049)), fault(NameError::LongPartition));
        assert_eq!(check_partition("partition", "\n"), fault(NameError::Control));
        assert_eq!(check_transaction_id("transactionId", ""), Ok(()));
        assert_eq!(check_transaction_id("transactionId", &"t".repeat(65_535)), Ok(()));
        let error = check_transaction_id("transactionId", &"t".repeat(65_536)).expect_err("too long");
        assert_eq!(error.to_string(), "`transactionId` is longer than 65535 bytes");
    }
}
