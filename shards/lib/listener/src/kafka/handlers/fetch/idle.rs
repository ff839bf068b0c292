//! Answers an idle consumer without looking at its partitions.
//!
//! Such a consumer asks for the same positions again and again. While none of its topics changes, neither does the response.

use std::rc::Rc;

use bytes::Bytes;
use queen_wire::kafka::LENGTH_BYTES;

use super::{Call, Frame, Host};
use crate::kafka::topics::TopicCopy;

/// The maximum size of a response that is kept, which is enough for some 3,000 partitions.
const KEPT_BYTES_MAX: usize = 128 * 1024;

/// A connection's last fetch, which has waited and found nothing.
pub(in crate::kafka) struct IdleFetch {
    /// Its topics, with the versions that it has seen.
    pub(super) seen: Vec<(Rc<TopicCopy>, u64)>,
    /// Its session, or 0.
    pub(super) session_id: i32,
    /// What it has asked for, if it has no session.
    pub(super) positions_hash: Option<u64>,
    pub(super) version: i16,
    pub(super) reads_committed: bool,
    pub(super) response: Bytes,
}

impl IdleFetch {
    /// Takes the client's last fetch, if it was idle, is of the same kind, and the shard still follows its topics.
    pub(super) fn take(call: Call<'_, impl Host>, reads_committed: bool) -> Option<Self> {
        let is_alike = |idle: &Self| (idle.version, idle.reads_committed) == (call.version, reads_committed);
        let idle = call.client.idle_fetch.take().filter(|idle| is_alike(idle) && call.check_roles().is_ok())?;
        idle.seen.iter().all(|(copy, _)| copy.keep_following(call.kafka.host.now_ms())).then_some(idle)
    }

    pub(super) fn keep(self, call: Call<'_, impl Host>) {
        if self.response.len() <= KEPT_BYTES_MAX {
            call.client.idle_fetch.set(Some(self));
        }
    }

    /// The same response for another request.
    pub(super) fn repeat(&self, correlation_id: i32) -> Frame {
        let head = [&self.response[..LENGTH_BYTES], &correlation_id.to_be_bytes()].concat();
        let rest = self.response.slice(head.len()..);
        Frame { chunks: vec![head.into(), rest], charge: None }
    }
}
