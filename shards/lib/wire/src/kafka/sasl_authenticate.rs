//! SaslAuthenticate: carries one step of a SASL exchange.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    SaslAuthenticate: Request<'a> => Response<'a>;

    /// The client's SASL message. It contains credentials and must not be logged.
    struct Request<'a> {
        auth_bytes: &'a [u8],
    }

    /// The broker's SASL message.
    struct Response<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        auth_bytes: Cow<'a, [u8]>,
        session_lifetime_ms: i64 [1..],
    }
}
