//! A popped message, and what its clones know of its lease.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde::Deserialize;
use serde_json::{Value, value::RawValue};
use tokio::sync::SetOnce;

use crate::{Error, Result};

/// A popped message, of either kind of queue.
#[derive(Clone, Debug)]
pub struct Message {
    /// The transaction id of a durable message, or the id of an ephemeral one.
    pub id: String,
    /// Its queue.
    pub queue: String,
    /// Its partition.
    pub partition: String,
    /// Its headers that are text.
    pub headers: BTreeMap<String, String>,
    /// How often it was delivered, this time included.
    pub attempts: u32,
    pub(crate) payload: Box<RawValue>,
    pub(crate) group: Option<String>,
    /// Only a durable message has one.
    pub(crate) lease: Option<Arc<Lease>>,
}

#[derive(Debug)]
pub(crate) struct Lease {
    pub id: String,
    pub partition_id: String,
    /// Whether an ack, a nack or a transaction has ended it, so that `work` need not.
    is_settled: AtomicBool,
    lost: SetOnce<()>,
}

impl Lease {
    pub fn new((id, partition_id): (String, String)) -> Arc<Self> {
        Arc::new(Self { id, partition_id, is_settled: AtomicBool::new(false), lost: SetOnce::new() })
    }
}

/// No panic can leave it half changed, and programs may pass a `Message` to `catch_unwind`.
impl std::panic::RefUnwindSafe for Lease {}

impl Message {
    /// Parses the payload. Fails with `bad_payload` if it is no `T`.
    pub fn payload<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        serde_json::from_str(self.payload.get()).map_err(|error| Error::new("bad_payload", error))
    }

    /// Whether [`work`](crate::Client::work) has failed to renew the lease. Another worker may have the message then.
    pub fn is_lease_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.lost.initialized())
    }

    /// Waits until [the lease is lost](Self::is_lease_lost). Outside `work`, it never returns.
    pub async fn lease_lost(&self) {
        match &self.lease {
            Some(lease) => *lease.lost.wait().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn note_lease_lost(&self) {
        if let Some(lease) = &self.lease {
            let _ = lease.lost.set(());
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.is_settled.load(Relaxed))
    }

    pub(crate) fn note_settled(&self) {
        if let Some(lease) = &self.lease {
            lease.is_settled.store(true, Relaxed);
        }
    }
}

/// Headers come as an object, or as a list from a queue with `"kafkaPayload":"plain"`.
pub(crate) fn text_headers(headers: &Value) -> BTreeMap<String, String> {
    let members = headers.as_object().into_iter().flatten().map(|(name, value)| (Some(name.as_str()), value));
    let items = headers.as_array().into_iter().flatten().map(|header| (header["key"].as_str(), &header["value"]));
    members.chain(items).filter_map(|(name, value)| Some((name?.to_owned(), value.as_str()?.to_owned()))).collect()
}
