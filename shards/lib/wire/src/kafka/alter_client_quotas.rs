//! AlterClientQuotas: sets and removes the quotas of users and client ids.

use std::borrow::Cow;

use super::{ErrorCode, Float, describe_client_quotas::EntityPart, schema::messages};

messages! {
    AlterClientQuotas: Request<'a> => Response<'a>;

    /// The changes, by entity.
    struct Request<'a> {
        entries: Vec<RequestEntry<'a>>,
        validate_only: bool,
    }

    /// The changes of one entity.
    struct RequestEntry<'a> {
        entity: Vec<EntityPart<'a>>,
        ops: Vec<Op<'a>>,
    }

    /// Sets or removes one rate.
    struct Op<'a> {
        key: &'a str,
        value: Float,
        remove: bool,
    }

    /// The results. Clients match them by their entities.
    struct Response<'a> {
        throttle_time_ms: i32,
        entries: Vec<ResponseEntry<'a>>,
    }

    /// The result for one entity.
    struct ResponseEntry<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        entity: Vec<EntityPart<'a>>,
    }
}
