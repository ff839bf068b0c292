//! A client's token, which may come from a function.

use std::{
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{sync::Mutex, time::timeout};

use crate::{Error, Result, workers::guarded};

#[derive(Clone)]
pub(crate) enum TokenSource {
    Fixed(String),
    Function(Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>),
}

/// The line that each request has.
#[derive(Default)]
struct Header {
    line: String,
    /// The number of different tokens that the function has returned.
    version: u64,
}

pub(crate) struct Token {
    source: Option<TokenSource>,
    timeout: Duration,
    header: RwLock<Header>,
    /// Whether a broker has accepted one.
    has_worked: AtomicBool,
    /// Held while the function runs. It keeps the outcome for those who have waited.
    asking: Mutex<Result<()>>,
    asks: AtomicU64,
}

impl Token {
    pub fn new(source: Option<TokenSource>, timeout: Duration) -> Result<Self> {
        let line = match &source {
            Some(TokenSource::Fixed(token)) => line_of(token).map_err(Error::invalid_input)?,
            _ => String::new(),
        };
        let (header, (has_worked, asks)) = (RwLock::new(Header { line, version: 0 }), Default::default());
        Ok(Self { source, timeout, header, has_worked, asking: Mutex::new(Ok(())), asks })
    }

    /// Appends the header, and returns its version.
    pub fn append_to(&self, head: &mut Vec<u8>) -> u64 {
        let header = self.header.read().unwrap_or_else(PoisonError::into_inner);
        head.extend_from_slice(header.line.as_bytes());
        header.version
    }

    pub fn note_success(&self) {
        self.has_worked.store(true, Relaxed);
    }

    /// Whether another token may cure this error of a whole response.
    pub fn may_cure(&self, error: &Error) -> bool {
        error.status == Some(401) && self.is_function()
    }

    /// Whether the function has yet to give its first token.
    pub fn is_missing(&self) -> bool {
        self.is_function() && self.version() == 0
    }

    /// Takes a 401, and succeeds if its request may be sent again at once.
    pub async fn renew(&self, refusal: Error, is_first: bool) -> Result<()> {
        self.replace(refusal.token_version).await?;
        if is_first && self.version() != refusal.token_version {
            Ok(())
        } else if self.has_worked.load(Relaxed) {
            // Its issuer may be late. But a token that has never worked is a mistake.
            Err(Error::new("token_unavailable", format!("the function has no valid token: {refusal}")))
        } else {
            Err(refusal)
        }
    }

    /// Asks the function, unless this version is outdated already. Requests that are refused together share one call.
    pub async fn replace(&self, version: u64) -> Result<()> {
        let asks = self.asks.load(Relaxed);
        let mut outcome = self.asking.lock().await;
        if self.version() != version {
            return Ok(());
        }
        if self.asks.load(Relaxed) == asks {
            let failed = |cause| Error::new("token_unavailable", format!("the token's function has failed: {cause}"));
            *outcome = self.ask().await.map_err(failed);
            self.asks.fetch_add(1, Relaxed);
        }
        outcome.clone()
    }

    async fn ask(&self) -> Result<(), String> {
        let Some(TokenSource::Function(function)) = &self.source else { return Ok(()) };
        let token =
            timeout(self.timeout, guarded(|| function())).await.map_err(|_| "it has not returned in time")??;
        let line = line_of(&token)?;
        let mut header = self.header.write().unwrap_or_else(PoisonError::into_inner);
        if header.line != line {
            *header = Header { line, version: header.version + 1 };
        }
        Ok(())
    }

    fn is_function(&self) -> bool {
        matches!(self.source, Some(TokenSource::Function(_)))
    }

    fn version(&self) -> u64 {
        self.header.read().unwrap_or_else(PoisonError::into_inner).version
    }
}

fn line_of(token: &str) -> Result<String, &'static str> {
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the token is empty, or has a character that is not visible ASCII");
    }
    Ok(format!("authorization: Bearer {token}\r\n"))
}
