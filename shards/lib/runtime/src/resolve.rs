//! Resolves host names, and connects to them.

use std::{
    future::poll_fn,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, Mutex, PoisonError},
    task::{Poll, Waker},
    thread,
    time::Duration,
};

use crate::{net::TcpStream, timeout};

/// The addresses of a host. `host` may be an address itself. The system's resolver blocks, so it runs on a thread of
/// its own, which ends with it.
///
/// # Errors
///
/// When the host has no address or no thread can be started.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    type Answer = (Option<io::Result<Vec<SocketAddr>>>, Option<Waker>);
    let answer: Arc<Mutex<Answer>> = Arc::default();
    let lock = |answer: &Mutex<Answer>, take: &mut dyn FnMut(&mut Answer)| {
        take(&mut answer.lock().unwrap_or_else(PoisonError::into_inner));
    };
    thread::Builder::new().name("queen-resolve".into()).spawn({
        let (host, answer) = (host.to_owned(), Arc::clone(&answer));
        move || {
            crate::become_helper();
            let found = (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
            let mut found = Some(found);
            let mut waker = None;
            lock(&answer, &mut |(slot, waiting)| {
                *slot = found.take();
                waker = waiting.take();
            });
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    })?;
    poll_fn(|cx| {
        let mut found = None;
        lock(&answer, &mut |(slot, waiting)| {
            found = slot.take();
            *waiting = Some(cx.waker().clone());
        });
        found.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Whether the error of a connection says that its host runs, and nothing listens at the port.
#[must_use]
pub fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

impl TcpStream {
    /// Whether a port refuses connections within `time`, or closes them without a byte, as a proxy in front of a dead server does.
    /// It is dialled twice, since a reset may end one connection to a server that runs.
    pub async fn is_refused(host: &str, port: u16, time: Duration) -> bool {
        let read = async || {
            let mut stream = Self::connect_to(host, port).await?;
            poll_fn(|cx| stream.poll_read(cx, &mut [0])).await
        };
        let refuses = async || read().await.map_or_else(|error| is_refusal(&error), |bytes| bytes == 0);
        timeout(time, async { refuses().await && refuses().await }).await == Some(true)
    }

    /// Connects to the first address of a host that accepts the connection.
    ///
    /// # Errors
    ///
    /// When the host cannot be resolved, or the error of its last address.
    pub async fn connect_to(host: &str, port: u16) -> io::Result<Self> {
        let mut failure = io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
        for address in resolve(host, port).await? {
            match Self::connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = io::Error::new(error.kind(), format!("{address}: {error}")),
            }
        }
        Err(failure)
    }
}
