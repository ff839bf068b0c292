//! Links to upstream brokers. A link that ends is dialled again for as long as the shard runs.

use std::{
    cell::Cell,
    io,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_listener::net::{stream::Stream, upgrade::Address};
use queen_runtime as rt;
use rustls::ClientConfig;

use super::{
    Rembus, handshake,
    link::{Close, Outbox, Side},
};
use crate::shard::config::LINK_SCHEMES;

/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long an attempt may take.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// While a fallback address is in use, how often the first address is tried.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(3);

/// An upstream broker, which has one address or several.
pub(super) struct Upstream {
    /// Its index in the configuration.
    pub(super) number: usize,
    /// As they are written in the configuration.
    pub(super) urls: Vec<String>,
}

impl Upstream {
    /// Dials the addresses in turn, and serves the link while there is one.
    pub(super) async fn run(self, rembus: Rc<Rembus>) {
        let (mut is_reported, first) = (false, Rc::new(Cell::new(0)));
        while !rembus.shard.node.is_stopping() {
            if rembus.shard.node.refuses_clients() {
                rt::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let since = Instant::now();
            match self.dial(first.take(), rembus.shard.node.config.rembus.tls.as_ref()).await {
                Ok((at, mut stream, early)) => {
                    is_reported = false;
                    self.serve(&rembus, at, &first, &mut stream, early).await;
                    rembus.log_link_lost(self.number);
                }
                Err(error) if !std::mem::replace(&mut is_reported, true) => {
                    tracing::warn!("rembus: cannot reach the broker above, trying again: {error}");
                }
                Err(_) => {}
            }
            if since.elapsed() < RETRY_INTERVAL {
                rt::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Connects to the first address that can be reached, from the index `first` on.
    async fn dial(&self, first: usize, tls: Option<&Arc<ClientConfig>>) -> io::Result<(usize, Stream, Vec<u8>)> {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for at in (first..self.urls.len()).chain(0..first) {
            match rt::timeout(DIAL_TIMEOUT, handshake::dial(&self.address(at), tls)).await {
                Some(Ok((stream, early))) => return Ok((at, stream, early)),
                Some(Err(error)) => last = error,
                None => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(last)
    }

    fn address(&self, at: usize) -> Address {
        Address::parse(&self.urls[at], LINK_SCHEMES).expect("the URLs were checked at the start")
    }

    /// Serves a link to the address `at`. If that falls silent and another answers, it ends, and `next` has that one.
    async fn serve(&self, rembus: &Rc<Rembus>, at: usize, next: &Rc<Cell<usize>>, stream: &mut Stream, early: Vec<u8>) {
        let side = Side::Upstream(self.number);
        let (id, outbox) = rembus.add_link();
        rembus.dialled(id, self.number);
        let others =
            Vec::from_iter((0..self.urls.len()).filter(|&other| other != at).map(|other| (other, self.address(other))));
        let _failover = rt::spawn_local(fail_over(Rc::clone(rembus), others, Rc::clone(&outbox), Rc::clone(next)));
        let watch =
            (at > 0).then(|| rt::spawn_local(fail_back(Rc::clone(rembus), self.address(0), Rc::clone(&outbox))));
        super::link::run(rembus, id, outbox, side, stream, early).await;
        if let Some(watch) = watch {
            watch.cancel().await;
        }
    }
}

impl Rembus {
    /// Logs the result of a login at an upstream broker, unless it is the same as last time.
    pub(super) fn log_join(&self, upstream: usize, outcome: Result<(), &'static str>) {
        let urls = self.shard.node.config.rembus.links[upstream].join(",");
        let before = self.hub().joined.borrow_mut().insert(upstream, outcome);
        match outcome {
            _ if before == Some(outcome) => {}
            Ok(()) => tracing::info!("rembus: joined the broker above at {urls}"),
            Err(why) => tracing::warn!("rembus: cannot join the broker above at {urls}, trying again: {why}"),
        }
    }

    /// Logs that the link to an upstream broker has ended, if the login had succeeded.
    fn log_link_lost(&self, upstream: usize) {
        let joined = &self.hub().joined;
        let was_in = joined.borrow().get(&upstream) == Some(&Ok(()));
        if was_in {
            joined.borrow_mut().remove(&upstream);
            let urls = self.shard.node.config.rembus.links[upstream].join(",");
            tracing::warn!("rembus: lost the link to the broker above at {urls}, dialling again");
        }
    }
}

/// Whether a broker accepts links. The kernel of one that hangs still accepts connections.
async fn answers(rembus: &Rembus, address: &Address) -> bool {
    let tls = rembus.shard.node.config.rembus.tls.as_ref();
    matches!(rt::timeout(DIAL_TIMEOUT, handshake::dial(address, tls)).await, Some(Ok(_)))
}

/// Ends a link that has fallen silent, if one of the `others` answers. Its index goes to `next`.
async fn fail_over(rembus: Rc<Rembus>, others: Vec<(usize, Address)>, outbox: Rc<Outbox>, next: Rc<Cell<usize>>) {
    loop {
        outbox.liveness.until_silent().await;
        for (at, address) in &others {
            if answers(&rembus, address).await && outbox.liveness.is_silent() {
                next.set(*at);
                outbox.give_up();
                break;
            }
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
}

/// Closes a link as soon as the first address can be reached again.
async fn fail_back(rembus: Rc<Rembus>, first: Address, outbox: Rc<Outbox>) {
    loop {
        rt::sleep(FAILBACK_INTERVAL).await;
        if answers(&rembus, &first).await {
            return outbox.close(Close::GOING_AWAY);
        }
    }
}
