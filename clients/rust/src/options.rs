//! The options of a client, and of each operation.

use std::{fmt::Display, sync::Arc, time::Duration};

use futures_util::{FutureExt, TryFutureExt};

use crate::{rustls::ClientConfig, token::TokenSource};

pub(crate) type HeadersHook = Arc<dyn Fn() -> Vec<(String, String)> + Send + Sync>;
pub(crate) type BrokerHook = Arc<dyn Fn(&str, &str) + Send + Sync>;

/// Where a client connects, and as whom.
#[derive(Clone)]
#[must_use]
pub struct Config {
    pub(crate) urls: Vec<String>,
    pub(crate) token: Option<TokenSource>,
    pub(crate) tls: Option<Arc<ClientConfig>>,
    pub(crate) timeout: Duration,
    pub(crate) deadline: Option<Duration>,
    pub(crate) spread: bool,
    pub(crate) headers: Option<HeadersHook>,
    pub(crate) on_broker_change: Option<BrokerHook>,
}

impl Config {
    /// The brokers of one cluster, in the order of failover: `http://host:port`, `https://host:port` or `unix:///path`.
    pub fn new(urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            urls: urls.into_iter().map(Into::into).collect(),
            token: None,
            tls: None,
            timeout: Duration::from_secs(30),
            deadline: None,
            spread: false,
            headers: None,
            on_broker_change: None,
        }
    }

    /// Whether the URLs are used in a random order, so that many clients use all brokers; false by default.
    pub fn spread(self, spread: bool) -> Self {
        Self { spread, ..self }
    }

    /// The bearer token of every request.
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: Some(TokenSource::Fixed(token.into())), ..self }
    }

    /// In place of a fixed token: a function that is asked before the first request, and again after a 401. Open calls
    /// survive the change if the new token has the same subject and roles.
    pub fn token_with<F, E>(self, token: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        let function = move || token().map_err(|error| error.to_string()).boxed();
        Self { token: Some(TokenSource::Function(Arc::new(function))), ..self }
    }

    /// A function that returns headers for each call and each pushed message, such as those of a trace. It runs in the
    /// task that sends them, and the message's own headers take precedence.
    pub fn headers<H, N, V>(self, headers: impl Fn() -> H + Send + Sync + 'static) -> Self
    where
        H: IntoIterator<Item = (N, V)>,
        N: Into<String>,
        V: Into<String>,
    {
        let hook = move || headers().into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { headers: Some(Arc::new(hook)), ..self }
    }

    /// A function that gets the old and the new URL whenever the client moves to another broker. It must not block.
    pub fn on_broker_change(self, on_change: impl Fn(&str, &str) + Send + Sync + 'static) -> Self {
        Self { on_broker_change: Some(Arc::new(on_change)), ..self }
    }

    /// For a private CA or a client certificate. By default, `https` trusts the system's CAs, or `SSL_CERT_FILE`.
    pub fn tls(self, tls: impl Into<Arc<ClientConfig>>) -> Self {
        Self { tls: Some(tls.into()), ..self }
    }

    /// The time that an operation has for all its attempts, on top of a pop's wait. 30 s by default, and a day at most.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(Duration::from_hours(24)), ..self }
    }

    /// The default for the [deadline](Call::deadline) of calls; none by default.
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self }
    }
}

impl<T: AsRef<str>> From<T> for Config {
    fn from(url: T) -> Self {
        Self::new([url.as_ref()])
    }
}

/// Defines types that hold a queue's name and optional values, with a setter for each.
macro_rules! options {
    ($($name:ident for $method:ident { $($(#[$doc:meta])* $option:ident: $type:ty,)* })*) => {$(
        #[doc = concat!("The options of [`", stringify!($method), "`](crate::Client::", stringify!($method), ").")]
        #[derive(Clone, Copy, Debug)]
        #[must_use]
        pub struct $name<'a> {
            pub(crate) queue: &'a str,
            $(pub(crate) $option: Option<$type>,)*
        }

        impl<'a> $name<'a> {
            /// The defaults, for this queue.
            pub fn new(queue: &'a str) -> Self {
                Self { queue, $($option: None,)* }
            }

            $($(#[$doc])*
            pub fn $option(self, $option: $type) -> Self {
                Self { $option: Some($option), ..self }
            })*
        }

        impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for $name<'a> {
            fn from(queue: &'a T) -> Self {
                Self::new(queue.as_ref())
            }
        }
    )*};
}

options! {
    Call for call {
        /// The request's partition, instead of `Default`.
        partition: &'a str,
        /// How long to wait for the reply, instead of the client's timeout. Five minutes at most.
        timeout: Duration,
        /// The same, and afterwards the call is not started any more. With only a timeout, it stays in its queue.
        deadline: Duration,
        /// Whether it fails at once if its queue has no worker; false by default.
        fail_fast: bool,
        /// The request's headers, as names and values.
        headers: &'a [(&'a str, &'a str)],
    }
    Serve for serve {
        /// Takes only this partition's requests.
        partition: &'a str,
        /// The most handlers that run at a time; 64 by default.
        concurrency: usize,
    }
    Push for push {
        /// The message's partition, instead of `Default`.
        partition: &'a str,
        /// The message's headers, as names and values.
        headers: &'a [(&'a str, &'a str)],
        /// The id by which the partition drops duplicates; a new UUID by default.
        transaction_id: &'a str,
        /// How long a timer holds the message back, up to 90 days.
        delay: Duration,
    }
    Schedule for schedule {
        /// The message's partition, instead of `Default`.
        partition: &'a str,
        /// The message's headers, as names and values.
        headers: &'a [(&'a str, &'a str)],
    }
    DeadLetters for dead_letters {
        /// Lists only this consumer group's.
        group: &'a str,
        /// The most to return; 100 by default, and up to 1,000.
        limit: usize,
    }
    Redrive for redrive {
        /// Takes only this consumer group's, and no other group gets them again.
        group: &'a str,
        /// Takes only those with these [ids](crate::DeadLetter::id).
        ids: &'a [&'a str],
    }
    Pop for pop {
        /// The consumer group. A new one begins at the oldest message.
        group: &'a str,
        /// Takes only this partition's messages.
        partition: &'a str,
        /// The most messages to return; 1 by default.
        batch: usize,
        /// How long to wait if there is no message; not at all by default, and five minutes at most.
        wait: Duration,
        /// The length of the lease, rounded up to seconds; the queue's `leaseTime` by default.
        lease: Duration,
    }
    Work for work {
        /// The consumer group. A new one begins at the oldest message.
        group: &'a str,
        /// The most handlers that run at a time, each on another partition; 1 by default.
        concurrency: usize,
        /// How long the message of a dead worker stays leased, rounded up to seconds; 30 s by default.
        lease: Duration,
        /// The time after which a handler is dropped and its message fails; none by default.
        time_limit: Duration,
    }
    PushEphemeral for push_ephemeral {
        /// The message's partition, instead of `Default`.
        partition: &'a str,
        /// The message's headers, as names and values.
        headers: &'a [(&'a str, &'a str)],
    }
    PopEphemeral for pop_ephemeral {
        /// The consumer group.
        group: &'a str,
        /// Takes only this partition's messages.
        partition: &'a str,
        /// The most messages to return; 1 by default.
        batch: usize,
        /// How long to wait if there is no message; not at all by default, and five minutes at most.
        wait: Duration,
        /// Whether delivery counts as the ack; false by default.
        auto_ack: bool,
    }
}
