//! Accepts connections. Every shard has a listener of its own on the same port, and the kernel distributes the
//! connections among them.

use std::{io, rc::Rc, time::Duration};

use queen_runtime::{self as rt, Task, TcpListener, TcpStream};

const LOG_TARGET: &str = "queen_data::net::listener";

/// The pause after a failed accept, which means that the process lacks file descriptors or memory. It doubles with
/// every failure, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A port on which a shard accepts connections.
pub struct OpenPort {
    listener: Rc<TcpListener>,
    on_accept: Rc<dyn Fn(io::Result<TcpStream>)>,
    accepting: Task<()>,
}

impl OpenPort {
    /// Calls `on_accept` with every new connection, and with every failure to accept one.
    pub fn new(listener: TcpListener, on_accept: impl Fn(io::Result<TcpStream>) + 'static) -> Self {
        let (listener, on_accept) = (Rc::new(listener), Rc::new(on_accept));
        let accepting = rt::spawn_local(accept_all(Rc::clone(&listener), Rc::clone(&on_accept)));
        Self { listener, on_accept, accepting }
    }

    /// Closes the port: new connections are refused. Connections that the kernel has accepted by now are still served,
    /// because their clients may have sent a request already.
    pub async fn close(self) {
        self.accepting.cancel().await;
        loop {
            match self.listener.accept_now() {
                Ok(Some(stream)) => (self.on_accept)(Ok(stream)),
                // This client has disconnected. There may be others.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Ok(None) | Err(_) => break,
            }
        }
    }
}

/// Accepts connections until it is cancelled.
async fn accept_all(listener: Rc<TcpListener>, on_accept: Rc<impl Fn(io::Result<TcpStream>)>) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let accepted = listener.accept().await;
        let has_failed = accepted.is_err();
        on_accept(accepted);
        rt::yield_if_spent().await;
        if has_failed {
            rt::sleep(backoff).await;
        }
        backoff = if has_failed { (backoff * 2).min(BACKOFF_MAX) } else { BACKOFF_MIN };
    }
}

/// Lets the connections of a port know when their requests have arrived. They are served without that, too.
pub fn stamp_arrivals(listener: &TcpListener) {
    if let Err(error) = listener.stamp_arrivals() {
        tracing::warn!(
            target: LOG_TARGET,
            %error, "no timestamps on packets: `queen slow` will miss most waits before a request is read"
        );
    }
}
