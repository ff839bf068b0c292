//! HTTP for `object_store`: connections, the limit on stalls, and [hedges](super::hedging).
//!
//! Its own client can only limit the whole time of an upload, and would bring HTTP/2 into the build. Here every answer
//! with an error status becomes a [`Fault`], so that its status and code reach the caller. An answer is read whole, so a
//! request can be hedged until its last byte.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Incoming},
    header::{HeaderValue, RANGE, USER_AGENT},
    http::request::Parts,
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect},
    rt::{TokioExecutor, TokioTimer},
};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService},
};
use rustls::ClientConfig;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

use super::{
    Limits,
    bursts::Pause,
    fault::{Fault, Kind, NO_SUCH_KEY, Peer, Refusal, cause},
    hedging::{Connection, Group, Hedging},
    upload::{Source, Upload},
};

/// S3 closes a connection that is idle for some 20 s.
const IDLE: Duration = Duration::from_secs(15);

const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The limit of every answer but a range. A page of a listing has 1,000 keys of at most 1 KiB.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;

/// What `object_store` is told of a deletion in which no key has failed.
const ALL_DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

/// In the extensions of a request, it counts how often that is sent.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempts(Arc<AtomicU32>);

impl Attempts {
    pub(super) fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A pool of connections. Its clones share it.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    pooled: Client<HttpsConnector<connect::HttpConnector>, Upload>,
    unpooled: Client<HttpsConnector<connect::HttpConnector>, Upload>,
    peer: Peer,
    stall: Duration,
    permits: Arc<Semaphore>,
    hedging: Arc<Hedging>,
}

impl Transport {
    pub(super) fn new(peer: Peer, tls: ClientConfig, limits: Limits) -> Self {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // It is divided among the addresses of a name, so a silent one leaves time for the next.
        tcp.set_connect_timeout(Some(limits.stall.min(Limits::READS.stall * 2)));
        // Ends a connection that was given up while it had bytes to send.
        tcp.set_tcp_user_timeout(Some(limits.stall * 2));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let connector = connector.wrap_connector(tcp);
        let client = |idle_max| {
            Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE)
                .pool_max_idle_per_host(idle_max)
                .build(connector.clone())
        };
        Self {
            pooled: client(limits.requests_max),
            unpooled: client(0),
            peer,
            stall: limits.stall,
            permits: Arc::new(Semaphore::new(limits.requests_max)),
            hedging: Arc::new(Hedging::new(limits)),
        }
    }

    pub(super) fn hedges(&self) -> u64 {
        self.hedging.hedges()
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, mut body) = request.into_parts();
        let host = head.uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default().to_owned();
        let fault = |kind| Fault { peer: self.peer, host: host.clone(), kind };
        let permit = timeout(self.stall, self.permits.acquire()).await;
        let _permit = permit.map_err(|_| fault(Kind::Busy(self.stall)))?.expect("it is never closed");

        let mut parts: Vec<Bytes> = Vec::new();
        while let Some(frame) = body.frame().await {
            parts.extend(frame?.into_data());
        }
        head.headers.insert(USER_AGENT, HeaderValue::from_static(concat!("queen/", env!("CARGO_PKG_VERSION"))));
        let pause = head.extensions.remove().unwrap_or(Pause::SHORTEST);
        let (sent_bytes, range_bytes) = (parts.iter().map(|part| part.len() as u64).sum(), range_bytes(&head.headers));
        let group = Group::of(&head.method, range_bytes.unwrap_or(sent_bytes));
        let send = |connection| self.send(connection, &head, &parts, pause);
        let receive = |response| self.receive(response, range_bytes);
        let mut response = self.hedging.run(group, pause.total(sent_bytes), send, receive).await.map_err(fault)?;

        // A deletion has the status 200, and an outcome for each key. `object_store` would not repeat it for a key that
        // has failed, and panics if that is spelled otherwise than in the request.
        if self.peer == Peer::Store && head.method == Method::POST {
            let (text, secrets) = (String::from_utf8_lossy(response.body()), Refusal::secrets(&head.headers));
            let read = |error| Refusal::read(response.status(), response.headers(), error, &secrets);
            // Garage reports a key that is gone already.
            if let Some(refusal) = text.split("<Error").skip(1).map(read).find(|it| it.code != NO_SUCH_KEY) {
                return Err(fault(Kind::Refused(refusal)).into());
            }
            if text.contains("<DeleteResult") {
                *response.body_mut() = ALL_DELETED.into();
            }
        }
        Ok(response.map(Into::into))
    }

    /// Sends a request, and waits for the head of a successful answer for as long as the upload moves.
    async fn send(
        &self,
        connection: Connection,
        request: &Parts,
        parts: &[Bytes],
        pause: Pause,
    ) -> Result<Response<Incoming>, Kind> {
        if let Some(Attempts(count)) = request.extensions.get() {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let client = if connection == Connection::New { &self.unpooled } else { &self.pooled };
        let source = Source::new(parts.to_vec());
        let deadline = || source.moved_at() + self.stall;
        let mut response = pin!(client.request(Request::from_parts(request.clone(), source.upload(pause))));
        let response = loop {
            match timeout_at(deadline(), &mut response).await {
                Ok(response) => break response.map_err(|error| Kind::Broken(cause(&error)))?,
                Err(_) if deadline() <= Instant::now() => return Err(Kind::Stalled(self.stall)),
                Err(_) => {}
            }
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = timeout(self.stall, Limited::new(body, REFUSAL_BYTES_MAX).collect()).await;
        let body = body.map_err(|_| Kind::Stalled(self.stall))?.map(|it| it.to_bytes()).unwrap_or_default();
        let secrets = Refusal::secrets(&request.headers);
        Err(Kind::Refused(Refusal::read(head.status, &head.headers, &String::from_utf8_lossy(&body), &secrets)))
    }

    /// Reads the body of an answer for as long as it moves. `range_bytes` is the size of the range that was asked for.
    async fn receive(&self, response: Response<Incoming>, range_bytes: Option<u64>) -> Result<Response<Bytes>, Kind> {
        let (head, mut body) = response.into_parts();
        if range_bytes.is_some() && head.status != StatusCode::PARTIAL_CONTENT {
            // The store ignores ranges, which `object_store` tells from the head.
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let bytes_max = range_bytes.unwrap_or(DOCUMENT_BYTES_MAX);
        let mut read = Vec::with_capacity(body.size_hint().lower().min(bytes_max) as usize);
        while let Some(frame) = timeout(self.stall, body.frame()).await.map_err(|_| Kind::Stalled(self.stall))? {
            let piece = frame.map_err(|error| Kind::Broken(cause(&error)))?.into_data().unwrap_or_default();
            if (read.len() + piece.len()) as u64 > bytes_max {
                return Err(Kind::TooLong);
            }
            read.extend_from_slice(&piece);
        }
        Ok(Response::from_parts(head, read.into()))
    }
}

/// The size of the range that a request asks for.
fn range_bytes(request: &HeaderMap) -> Option<u64> {
    let (first, last) = request.get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some(last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)? + 1)
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Transport {
    fn call<'this: 'call, 'call>(
        &'this self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>> {
        Box::pin(self.exchange(request))
    }
}
