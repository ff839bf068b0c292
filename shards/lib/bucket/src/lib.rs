//! A bucket in S3-compatible storage, or a directory that stands in for one.
//!
//! The store knows only the trait [`Bucket`]. Its requests run on a thread of their own, so any executor may await them.
//! [`open`] needs the feature `client`.

#[cfg(feature = "client")]
mod client;
mod config;

use std::{
    fmt,
    ops::Range,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use bytes::Bytes;
use futures_util::stream::BoxStream;

pub use self::config::{BucketConfig, Credentials, Endpoint, Keys, Location, Region};

/// Whether this build can [`open`] a bucket.
pub const HAS_CLIENT: bool = cfg!(feature = "client");

/// Why a bucket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// See [`HAS_CLIENT`].
    #[error("QUEEN_TIER_URL: this program was built without tiering; build it with `--features tier`")]
    NoClient,
    /// An S3 bucket has neither keys nor leave to look for some.
    #[error(
        "QUEEN_TIER_URL: set QUEEN_TIER_ACCESS_KEY_ID and QUEEN_TIER_SECRET_ACCESS_KEY, or QUEEN_TIER_CLOUD_CREDENTIALS"
    )]
    NoCredentials,
    /// The variables of the cloud are incomplete.
    #[error("QUEEN_TIER_CLOUD_CREDENTIALS: the AWS_* variables are wrong: {0}")]
    CloudVariables(Box<str>),
    /// No server's certificate could be verified.
    #[error("QUEEN_TIER_URL: this system trusts no certificates; install ca-certificates, or set SSL_CERT_FILE")]
    NoCertificates,
    /// The system refuses a thread or a descriptor.
    #[error("cannot start the thread of the bucket: {0}")]
    Thread(std::io::Error),
}

impl OpenError {
    /// Whether another start with the same settings would fail too.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        !matches!(self, Self::Thread(_))
    }
}

/// Starts the bucket's thread, which ends when the bucket is dropped. It sends no request.
///
/// The thread may run on the same cores as the caller, so call this from one that is not pinned.
///
/// # Errors
/// See [`OpenError`].
pub fn open(config: &BucketConfig) -> Result<Arc<dyn Bucket>, OpenError> {
    #[cfg(feature = "client")]
    return client::open(config, client::Limits::READS, client::Limits::WRITES);
    #[cfg(not(feature = "client"))]
    {
        let _ = config;
        Err(OpenError::NoClient)
    }
}

/// The answer to a request. The request is under way from the call on, ends within a time limit, and is cancelled when this
/// is dropped.
pub type Reply<T> = Pin<Box<dyn Future<Output = Result<T, BucketError>> + Send>>;

/// The pages of a listing. Each is requested when it is awaited, and has its own time limit. A page may be empty.
pub type Listing<'a> = BoxStream<'a, Result<Vec<Listed>, BucketError>>;

/// Why a request has failed, after its retries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The bucket exists, and has no such object.
    #[error("there is no such object")]
    NotFound,
    /// Anything else. A write may have been done, or may still be.
    #[error("{0}")]
    Unavailable(Box<str>),
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name, with its folder.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, in microseconds since 1970.
    pub written_us: i64,
}

/// An object that was not deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Its name.
    pub name: String,
    /// Why it is still there.
    pub reason: BucketError,
}

/// The objects below one prefix. Names are relative to it.
pub trait Bucket: fmt::Debug + Send + Sync {
    /// Its URL, without secrets.
    fn location(&self) -> &str;

    /// Writes an object that consists of these parts, durably and all at once. They are sent no faster than `bytes_per_s`.
    fn put(&self, name: &str, parts: Vec<Bytes>, bytes_per_s: Option<u64>) -> Reply<()>;

    /// The same for an object that a producer waits for: at full speed, and never behind other requests.
    fn put_direct(&self, name: &str, content: Bytes) -> Reply<()> {
        self.put(name, vec![content], None)
    }

    /// Writes an object unless it exists, and returns whether it has.
    fn create(&self, name: &str, content: Bytes) -> Reply<bool>;

    /// Writes a small object that keeps changing, so that a request which arrives late undoes no later write. That takes a store
    /// with conditional writes. Returns `false` if another writer came between.
    fn replace(&self, name: &str, content: Bytes) -> Reply<bool> {
        let written = self.put(name, vec![content], None);
        Box::pin(async move { written.await.map(|()| true) })
    }

    /// Reads a range, which must not be empty. It gives fewer bytes, or none, if the object ends earlier.
    fn get(&self, name: &str, range: Range<u64>) -> Reply<Bytes>;

    /// Deletes any number of objects. It is no error if one does not exist. One that cannot be deleted holds up no other,
    /// and is returned.
    fn delete(&self, names: Vec<String>) -> Reply<Vec<Kept>>;

    /// Lists all objects in a folder, in any order.
    fn list(&self, folder: &str) -> Listing<'_>;

    /// How many requests were sent again on a new connection because they were slow.
    fn hedged_requests(&self) -> u64 {
        0
    }

    /// The objects whose upload has taken several requests, since the last call. One of those may still arrive.
    fn take_repeated_puts(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Blocks this thread until a future is done that needs no executor, such as a [`Reply`].
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (waker, mut future) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}
