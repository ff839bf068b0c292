//! DescribeUserScramCredentials: lists the SCRAM mechanisms for which users have a password.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeUserScramCredentials: Request<'a> => Response<'a>;

    /// The users. Null and an empty list stand for all.
    struct Request<'a> {
        users: Option<Vec<UserName<'a>>>,
    }

    /// One user.
    struct UserName<'a> {
        name: &'a str,
    }

    /// The results, by user.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        results: Vec<UserResult<'a>>,
    }

    /// The credentials of one user.
    struct UserResult<'a> {
        user: Cow<'a, str>,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        credential_infos: Vec<CredentialInfo>,
    }

    /// What may be known of a credential.
    struct CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }
}
