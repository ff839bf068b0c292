//! What handlers are written with, from the layers below them.

pub(super) use crate::{
    http::{
        Edge,
        call::{Call, Frame, HandlerOutcome, HandlerResult, PendingResponse, ResponseBuffer, WaitKind, Work},
        guard::Guard,
        reply::{Reply, append_array},
        routes::{Right, Route},
    },
    shard::error::{ApiError, Code},
};
