//! Ends the connections of clients whose certificate authority is removed, whatever protocol they speak.
//!
//! A handshake enters its certificate here, and a reload verifies all of them again. Both run on helper threads. A shard only
//! reads the flag of its [stream](super::stream).

use std::{
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Context,
};

use futures_util::task::AtomicWaker;
use rustls::{
    pki_types::{CertificateDer, UnixTime},
    server::danger::ClientCertVerifier,
};

/// The certificate authorities of a port's clients, as they were read at one time.
pub(super) type Authorities = Arc<dyn ClientCertVerifier>;

/// The open connections of a port that have shown a certificate.
pub(super) struct CertifiedClients(Mutex<Registry>);

struct Registry {
    authorities: Authorities,
    clients: Vec<Weak<CertifiedClient>>,
}

impl CertifiedClients {
    pub(super) fn new(authorities: Authorities) -> Self {
        Self(Mutex::new(Registry { authorities, clients: Vec::new() }))
    }

    /// Enters a client whose handshake has just ended. A reload may have come since that began with `verified_by`.
    pub(super) fn add(&self, chain: &[CertificateDer<'static>], verified_by: &Authorities) -> Arc<CertifiedClient> {
        let (is_revoked, waker) = Default::default();
        let client = Arc::new(CertifiedClient { chain: chain.into(), shown_at: UnixTime::now(), is_revoked, waker });
        let Registry { authorities, clients } = &mut *self.lock();
        if clients.len() == clients.capacity() {
            clients.retain(|client| client.strong_count() > 0);
            clients.reserve(clients.len());
        }
        clients.push(Arc::downgrade(&client));
        if !Arc::ptr_eq(authorities, verified_by) {
            client.revoke_unless_trusted(authorities);
        }
        client
    }

    /// Ends the connections that these authorities do not vouch for, and returns their number.
    pub(super) fn trust_only(&self, authorities: &Authorities) -> usize {
        let clients = {
            let mut registry = self.lock();
            registry.authorities = Arc::clone(authorities);
            registry.clients.clone()
        };
        clients.iter().filter_map(Weak::upgrade).filter(|client| client.revoke_unless_trusted(authorities)).count()
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().expect("a panic ends the process")
    }
}

/// One such connection.
#[derive(Debug)]
pub(super) struct CertifiedClient {
    chain: Box<[CertificateDer<'static>]>,
    /// It is verified as of this time, since each protocol deals with an expiry in its own way.
    shown_at: UnixTime,
    is_revoked: AtomicBool,
    waker: AtomicWaker,
}

impl CertifiedClient {
    /// Whether its authority was removed. With `cx`, that task is woken when it is.
    pub(super) fn is_revoked(&self, cx: Option<&Context<'_>>) -> bool {
        if let Some(cx) = cx {
            self.waker.register(cx.waker());
        }
        self.is_revoked.load(Ordering::Acquire)
    }

    /// Returns whether it is revoked.
    fn revoke_unless_trusted(&self, authorities: &Authorities) -> bool {
        let Some((own, intermediates)) = self.chain.split_first() else { return false };
        let is_revoked = authorities.verify_client_cert(own, intermediates, self.shown_at).is_err();
        if is_revoked {
            self.is_revoked.store(true, Ordering::Release);
            self.waker.wake();
        }
        is_revoked
    }
}
