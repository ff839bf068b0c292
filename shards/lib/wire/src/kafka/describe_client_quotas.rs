//! DescribeClientQuotas: lists the quotas of users and client ids.

use std::borrow::Cow;

use super::{ErrorCode, Float, schema::messages};

messages! {
    DescribeClientQuotas: Request<'a> => Response<'a>;

    /// A filter. If it is strict, an entity must have no other parts than those that it names.
    struct Request<'a> {
        components: Vec<Component<'a>>,
        strict: bool,
    }

    /// What one part of an entity has to be. The field `match` of Kafka's schema is `match_name` here.
    struct Component<'a> {
        entity_type: &'a str,
        match_type: i8,
        match_name: Option<&'a str>,
    }

    /// The quotas that match.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        entries: Option<Vec<Entry<'a>>>,
    }

    /// The quota of one entity.
    struct Entry<'a> {
        entity: Vec<EntityPart<'a>>,
        values: Vec<Value<'a>>,
    }

    /// A user or a client id. A null name stands for the default.
    struct EntityPart<'a> {
        entity_type: Cow<'a, str>,
        entity_name: Option<Cow<'a, str>>,
    }

    /// One rate.
    struct Value<'a> {
        key: Cow<'a, str>,
        value: Float,
    }
}
