//! The router's callbacks: they look up queues, check credentials and charge memory.

use std::rc::Rc;

use bytes::Bytes;
use queen_rembus::router::{Grant, Host};

use super::{
    credentials::Credentials,
    memory,
    queues::{Backlogs, Catalog},
};
use crate::shard::Shard;

/// What the router asks.
pub(super) struct RouterHost {
    pub(super) shard: Rc<Shard>,
    pub(super) credentials: Credentials,
    pub(super) catalog: Rc<Catalog>,
    pub(super) backlogs: Rc<Backlogs>,
}

impl Host for RouterHost {
    fn is_queue(&self, tenant: &str, topic: &str) -> bool {
        // A publication must not overtake one that waits.
        self.catalog
            .tenant(tenant)
            .is_some_and(|tenant| self.catalog.may_be_queue(tenant, topic) || self.backlogs.have(tenant, topic))
    }

    fn note_subscribed(&self, tenant: &str, topic: &str) {
        self.catalog.note_subscribed(tenant, topic);
    }

    fn grant(&self, pin: &str) -> Result<Grant, Box<str>> {
        self.credentials.grant(pin)
    }

    fn is_key(&self, key: &[u8]) -> bool {
        self.credentials.is_key(key)
    }

    fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        self.credentials.has_signed(key, message, signature)
    }

    fn can_sign(&self) -> bool {
        self.credentials.can_sign()
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.credentials.sign(message)
    }

    fn charged(&self, bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
        memory::charged(&self.shard.node, bytes, make)
    }

    fn is_short_of_memory(&self) -> bool {
        memory::is_short(&self.shard.node)
    }
}
