//! SaslHandshake: selects the mechanism of authentication.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    SaslHandshake: Request<'a> => Response<'a>;

    /// The mechanism that the client wants to use.
    struct Request<'a> {
        mechanism: &'a str,
    }

    /// The mechanisms that the broker offers.
    struct Response<'a> {
        error_code: ErrorCode,
        mechanisms: Vec<Cow<'a, str>>,
    }
}
