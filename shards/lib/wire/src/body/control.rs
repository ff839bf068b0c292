//! The bodies of the operators' switches and grants.

use super::fields::{self, Minimum, required};
use super::{BodyError, Context};

/// The members of a grant, for the error about an unknown one.
const GRANT_MEMBERS: &str = "enabled, maxBytes, maxQueues, maxMsgsPerSec";

/// The members of the limits for durable queues, for the error about an unknown one.
const DURABLE_LIMITS_MEMBERS: &str =
    "maxMsgsPerSec, maxBytesPerSec, maxStoredBytes, maxConnections, maxWaitingPops, maxSpoolBytes";

/// What a tenant may use of ephemeral queues. `None` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Whether it may use them at all.
    pub enabled: bool,
    /// Payload bytes that its queues may hold on a node. The store keeps up to `i64::MAX`, here and for the other
    /// limits.
    pub max_bytes: Option<u64>,
    /// Queues that it may have on a node.
    pub max_queues: Option<u64>,
    /// Messages that it may push to a node in a second.
    pub max_msgs_per_sec: Option<u64>,
}

/// A tenant's limits for durable queues. The first three count for all brokers on the store together. `None` means no
/// limit, and the store keeps a limit above `i64::MAX` as `i64::MAX`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableLimits {
    /// Messages that it may push in a second.
    pub max_msgs_per_sec: Option<u64>,
    /// Bytes of messages that it may push in a second.
    pub max_bytes_per_sec: Option<u64>,
    /// Bytes of messages that it may store.
    pub max_stored_bytes: Option<u64>,
    /// The most connections to each broker, of all protocols.
    pub max_connections: Option<u64>,
    /// The most pops, fetches and requests that wait at each broker, on queues of either kind.
    pub max_waiting_pops: Option<u64>,
    /// The most bytes in each broker's spool.
    pub max_spool_bytes: Option<u64>,
}

/// Reads `{"enabled": true | false}`, the body of a switch.
///
/// # Errors
/// [`BodyError`]. `depth_max` bounds the nesting of ignored members.
pub fn parse_switch(body: &[u8], context: impl Context) -> Result<bool, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let mut enabled = Ok(None);
        fields::match_members!(scanner, depth_max, |field| {
            "enabled" => enabled = fields::boolean(scanner, field, depth_max)?,
        })?;
        Ok(required(enabled, "enabled", "true or false"))
    })
}

/// Reads a grant. Unknown members are refused, because a misspelled limit would mean no limit. The names of the columns
/// that store the limits (`max_bytes` and so on) are accepted too.
///
/// # Errors
/// [`BodyError`]. `depth_max` bounds the nesting of ignored members.
pub fn parse_grant(body: &[u8], context: impl Context) -> Result<Grant, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut enabled, mut max_bytes, mut max_queues, mut max_msgs_per_sec) =
            (Ok(None), Ok(None), Ok(None), Ok(None));
        let mut unknown = Ok(());
        scanner.members(|scanner, key| {
            let mut read = |field| fields::integer(scanner, field, depth_max, Minimum::One);
            if key.is("enabled") {
                enabled = fields::boolean(scanner, "enabled", depth_max)?;
            } else if key.is("maxBytes") || key.is("max_bytes") {
                max_bytes = read("maxBytes")?;
            } else if key.is("maxQueues") || key.is("max_queues") {
                max_queues = read("maxQueues")?;
            } else if key.is("maxMsgsPerSec") || key.is("max_msgs_per_sec") {
                max_msgs_per_sec = read("maxMsgsPerSec")?;
            } else {
                unknown =
                    Err(BodyError::UnknownOption { name: crate::name::excerpt(key.as_sent()), known: GRANT_MEMBERS });
                scanner.value(depth_max)?;
            }
            Ok(())
        })?;
        Ok(unknown.and_then(|()| {
            Ok(Grant {
                enabled: enabled?.unwrap_or(true),
                max_bytes: max_bytes?,
                max_queues: max_queues?,
                max_msgs_per_sec: max_msgs_per_sec?,
            })
        }))
    })
}

/// Reads a tenant's limits for durable queues, by the rules of [`parse_grant`].
///
/// # Errors
/// [`BodyError`]. `depth_max` bounds the nesting of ignored members.
pub fn parse_durable_limits(body: &[u8], context: impl Context) -> Result<DurableLimits, BodyError> {
    fields::body(body, context, |scanner, depth_max| {
        let (mut max_msgs_per_sec, mut max_bytes_per_sec, mut max_stored_bytes) = (Ok(None), Ok(None), Ok(None));
        let (mut max_connections, mut max_waiting_pops, mut max_spool_bytes) = (Ok(None), Ok(None), Ok(None));
        let mut unknown = Ok(());
        scanner.members(|scanner, key| {
            let mut read = |field| fields::integer(scanner, field, depth_max, Minimum::One);
            if key.is("maxMsgsPerSec") || key.is("max_msgs_per_sec") {
                max_msgs_per_sec = read("maxMsgsPerSec")?;
            } else if key.is("maxBytesPerSec") || key.is("max_bytes_per_sec") {
                max_bytes_per_sec = read("maxBytesPerSec")?;
            } else if key.is("maxStoredBytes") || key.is("max_stored_bytes") {
                max_stored_bytes = read("maxStoredBytes")?;
            } else if key.is("maxConnections") || key.is("max_connections") {
                max_connections = read("maxConnections")?;
            } else if key.is("maxWaitingPops") || key.is("max_waiting_pops") {
                max_waiting_pops = read("maxWaitingPops")?;
            } else if key.is("maxSpoolBytes") || key.is("max_spool_bytes") {
                max_spool_bytes = read("maxSpoolBytes")?;
            } else {
                let name = crate::name::excerpt(key.as_sent());
                unknown = Err(BodyError::UnknownOption { name, known: DURABLE_LIMITS_MEMBERS });
                scanner.value(depth_max)?;
            }
            Ok(())
        })?;
        Ok(unknown.and_then(|()| {
            Ok(DurableLimits {
                max_msgs_per_sec: max_msgs_per_sec?,
                max_bytes_per_sec: max_bytes_per_sec?,
                max_stored_bytes: max_stored_bytes?,
                max_connections: max_connections?,
                max_waiting_pops: max_waiting_pops?,
                max_spool_bytes: max_spool_bytes?,
            })
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(body: &str) -> String {
        parse_grant(body.as_bytes(), 8).expect_err(body).to_string()
    }

    #[test]
    fn a_switch_takes_a_boolean_and_nothing_else() {
        assert_eq!(parse_switch(br#"{"enabled":false,"why":[1]}"#, 8), Ok(false));
        assert_eq!(parse_switch(br#"{"enabled":true}"#, 8), Ok(true));
        for body in [r"{}", r#"{"enabled":null}"#, r#"{"enabled":"off"}"#, r#"{"enabled":0}"#, "[]", ""] {
            assert!(parse_switch(body.as_bytes(), 8).is_err(), "{body}");
        }
    }

    #[test]
    fn a_grant_without_members_is_without_limits() {
        let free = Grant { enabled: true, max_bytes: None, max_queues: None, max_msgs_per_sec: None };
        assert_eq!(parse_grant(b"{}", 8), Ok(free));
        assert_eq!(parse_grant(br#"{"enabled":false,"maxBytes":null}"#, 8), Ok(Grant { enabled: false, ..free }));
    }

    #[test]
    fn limits_are_read_under_either_name() {
        let expected = Grant { enabled: true, max_bytes: Some(1), max_queues: Some(2), max_msgs_per_sec: Some(3) };
        assert_eq!(parse_grant(br#"{"maxBytes":1,"maxQueues":2,"maxMsgsPerSec":3}"#, 8), Ok(expected));
        assert_eq!(parse_grant(br#"{"max_bytes":1,"max_queues":2,"max_msgs_per_sec":3}"#, 8), Ok(expected));
    }

    #[test]
    fn limits_for_durable_queues_are_read_like_a_grant() {
        let parse = |body: &str| parse_durable_limits(body.as_bytes(), 8).map_err(|error| error.to_string());
        assert_eq!(parse(r#"{"maxBytesPerSec":null}"#), Ok(DurableLimits::default()));
        let all = DurableLimits {
            max_msgs_per_sec: Some(1),
            max_bytes_per_sec: Some(2),
            max_stored_bytes: Some(3),
            ..DurableLimits::default()
        };
        assert_eq!(parse(r#"{"maxMsgsPerSec":1,"maxBytesPerSec":2,"max_stored_bytes":3}"#), Ok(all));
        assert!(parse(r#"{"maxStoredBytes":0}"#).is_err_and(|error| error.contains("`maxStoredBytes`")));
        assert!(parse(r#"{"maxBytes":1}"#).is_err_and(|error| error.ends_with(DURABLE_LIMITS_MEMBERS)));
    }

    #[test]
    fn an_invalid_member_of_a_grant_is_named() {
        assert_eq!(message(r#"{"maxBytes":0}"#), "`maxBytes` must be an integer from 1 on, of at most 64 bits");
        assert_eq!(message(r#"{"maxQueues":1.5}"#), "`maxQueues` must be an integer from 1 on, of at most 64 bits");
        assert_eq!(
            message(r#"{"maxByte":1}"#),
            "unknown option `maxByte`: the options are enabled, maxBytes, maxQueues, maxMsgsPerSec"
        );
        assert_eq!(message("7"), "the body must be a JSON object");
    }
}
