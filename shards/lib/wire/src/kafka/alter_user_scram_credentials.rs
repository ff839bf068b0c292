//! AlterUserScramCredentials: sets and removes the passwords of users.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    AlterUserScramCredentials: Request<'a> => Response<'a>;

    /// The changes.
    struct Request<'a> {
        deletions: Vec<Deletion<'a>>,
        upsertions: Vec<Upsertion<'a>>,
    }

    /// Removes a user's password for one mechanism.
    struct Deletion<'a> {
        name: &'a str,
        mechanism: i8,
    }

    /// Sets it. The salted password suffices to log in, so it must not be logged.
    struct Upsertion<'a> {
        name: &'a str,
        mechanism: i8,
        iterations: i32,
        salt: &'a [u8],
        salted_password: &'a [u8],
    }

    /// The results, one for each user.
    struct Response<'a> {
        throttle_time_ms: i32,
        results: Vec<UserResult<'a>>,
    }

    /// The result for one user.
    struct UserResult<'a> {
        user: Cow<'a, str>,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}
