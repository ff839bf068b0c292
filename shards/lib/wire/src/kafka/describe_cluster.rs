//! DescribeCluster: gives admin clients the cluster's id and brokers.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeCluster: Request => Response<'a>;

    /// The details to include.
    struct Request {
        include_cluster_authorized_operations: bool,
        endpoint_type: i8 [1..] = 1,
        include_fenced_brokers: bool [2..],
    }

    /// The cluster's id, controller and brokers.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        endpoint_type: i8 [1..] = 1,
        cluster_id: Cow<'a, str>,
        controller_id: i32 = -1,
        brokers: Vec<Broker<'a>>,
        cluster_authorized_operations: i32 = i32::MIN,
    }

    /// A broker and its advertised address.
    struct Broker<'a> {
        broker_id: i32,
        host: Cow<'a, str>,
        port: i32,
        rack: Option<Cow<'a, str>>,
        is_fenced: bool [2..],
    }
}
