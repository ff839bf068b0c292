//! Logs why the HTTP port has refused or closed a connection, because many clients only show that it has ended.

use std::{fmt::Display, io, net::IpAddr, time::Duration};

use queen_listener::net::stream::Stream;
use queen_runtime::LogLimit;

/// One for the process, because a client's connections land on all shards.
static LOGGED: LogLimit<100> = LogLimit::per(Duration::from_mins(1));

/// The address of a stream's client. It has none on the Unix socket, and after a reset.
pub(crate) fn address_of(stream: &Stream) -> Option<IpAddr> {
    stream.tcp().peer_addr().ok().map(|address| address.ip())
}

/// Logs an event at most once a minute for each address.
pub(crate) fn warn(from: Option<IpAddr>, event: &'static str, reason: impl Display) {
    if LOGGED.admits_about((from, event)) {
        tracing::warn!(from = from.map(tracing::field::display), "{event}: {reason}");
    }
}

/// Logs an error of reading, if it is one of TLS.
#[cold]
pub(crate) fn warn_if_tls(stream: &Stream, error: &io::Error) {
    if error.kind() != io::ErrorKind::InvalidData {
        return;
    }
    let Some(cause) = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) else {
        return warn(address_of(stream), "refused a client without TLS on the HTTP port", "its URL needs https://");
    };
    let hint = match cause {
        rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented => {
            "a client's certificate must be a valid one of version 3 from the client CA, and allow client authentication"
        }
        _ => "clients need TLS 1.2 or 1.3, and must trust the certificate",
    };
    warn(address_of(stream), "TLS failed on the HTTP port", format_args!("{cause}; {hint}"));
}
