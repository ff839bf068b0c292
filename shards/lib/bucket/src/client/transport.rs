//! HTTP for `object_store`: connections, the limit on stalls, and the pace of uploads.
//!
//! Its own client can only limit the whole time of an upload, and would bring HTTP/2 into the build. Here every answer
//! with an error status becomes a [`Fault`], so that its status and code reach the caller.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
    header::{HeaderValue, USER_AGENT},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect},
    rt::{TokioExecutor, TokioTimer},
};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService},
};
use rustls::ClientConfig;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, Sleep, sleep, timeout, timeout_at},
};

use super::{
    Limits,
    bursts::{Bursts, Pause},
    fault::{Fault, Kind, NO_SUCH_KEY, Peer, Refusal, cause},
};

/// S3 closes a connection that is idle for some 20 s.
const IDLE: Duration = Duration::from_secs(15);

const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The limit of every answer but a range. A page of a listing has 1,000 keys of at most 1 KiB.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;

/// What `object_store` is told of a deletion in which no key has failed.
const ALL_DELETED: &str = "<DeleteResult><Deleted><Key>all</Key></Deleted></DeleteResult>";

/// A pool of connections. Its clones share it.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Client<HttpsConnector<connect::HttpConnector>, Upload>,
    peer: Peer,
    stall: Duration,
    permits: Arc<Semaphore>,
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
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE)
            .pool_max_idle_per_host(limits.requests_max)
            .build(connector.wrap_connector(tcp));
        Self { client, peer, stall: limits.stall, permits: Arc::new(Semaphore::new(limits.requests_max)) }
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, mut body) = request.into_parts();
        let host = head.uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default().to_owned();
        let fault = |kind| Fault { peer: self.peer, host: host.clone(), kind };
        let moved_at = Arc::new(Mutex::new(Instant::now()));
        let permit = timeout(self.stall, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.map_err(|_| fault(Kind::Busy(self.stall)))?.expect("it is never closed");

        let mut parts = Vec::new();
        while let Some(frame) = body.frame().await {
            parts.extend(frame?.into_data());
        }
        head.headers.insert(USER_AGENT, HeaderValue::from_static(concat!("queen/", env!("CARGO_PKG_VERSION"))));
        let is_deletion = self.peer == Peer::Store && head.method == Method::POST;
        let secrets = Refusal::secrets(&head.headers);
        let Pause(pause) = head.extensions.remove().unwrap_or(Pause::SHORTEST);
        let upload = Upload { bursts: Bursts::new(parts), pause, timer: None, moved_at: Arc::clone(&moved_at) };
        let response = self.send(Request::from_parts(head, upload), &moved_at).await.map_err(fault)?;

        let (head, body) = response.into_parts();
        if !head.status.is_success() {
            let body = timeout(self.stall, Limited::new(body, REFUSAL_BYTES_MAX).collect()).await;
            let body = body.map_err(|_| fault(Kind::Stalled(self.stall)))?.map(|it| it.to_bytes()).unwrap_or_default();
            let refusal = Refusal::read(head.status, &head.headers, &String::from_utf8_lossy(&body), &secrets);
            return Err(fault(Kind::Refused(refusal)).into());
        }
        let left_bytes = if head.status == StatusCode::PARTIAL_CONTENT { u64::MAX } else { DOCUMENT_BYTES_MAX };
        let (peer, stall, timer) = (self.peer, self.stall, Box::pin(sleep(self.stall)));
        let download = Download { body, left_bytes, peer, host: host.clone(), stall, timer, _permit: permit };
        let mut body = HttpResponseBody::new(download);
        // A deletion has the status 200, and an outcome for each key. `object_store` would not repeat it for a key that
        // has failed, and panics if that is spelled otherwise than in the request.
        if is_deletion {
            let outcomes = body.bytes().await?;
            let text = String::from_utf8_lossy(&outcomes);
            let read = |error| Refusal::read(head.status, &head.headers, error, &secrets);
            // Garage reports a key that is gone already.
            if let Some(refusal) = text.split("<Error").skip(1).map(read).find(|it| it.code != NO_SUCH_KEY) {
                return Err(fault(Kind::Refused(refusal)).into());
            }
            body = if text.contains("<DeleteResult") { Bytes::from(ALL_DELETED) } else { outcomes.clone() }.into();
        }
        Ok(Response::from_parts(head, body))
    }

    /// Waits for the head of the answer for as long as the upload moves.
    async fn send(&self, request: Request<Upload>, moved_at: &Mutex<Instant>) -> Result<Response<Incoming>, Kind> {
        let deadline = || *moved_at.lock().expect("nothing panics with it") + self.stall;
        let mut response = pin!(self.client.request(request));
        loop {
            match timeout_at(deadline(), &mut response).await {
                Ok(response) => return response.map_err(|error| Kind::Broken(cause(&error))),
                Err(_) if deadline() <= Instant::now() => return Err(Kind::Stalled(self.stall)),
                Err(_) => {}
            }
        }
    }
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

/// The body of a request. The connection asks for a burst when it has room, which shows that the upload moves.
struct Upload {
    bursts: Bursts,
    pause: Duration,
    timer: Option<Pin<Box<Sleep>>>,
    moved_at: Arc<Mutex<Instant>>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(timer) = &mut self.timer {
            ready!(timer.as_mut().poll(cx));
        }
        let burst = self.bursts.next();
        self.timer = (!self.is_end_stream() && !self.pause.is_zero()).then(|| Box::pin(sleep(self.pause)));
        *self.moved_at.lock().expect("nothing panics with it") = Instant::now();
        Poll::Ready(burst.map(|burst| Ok(Frame::data(burst))))
    }

    fn is_end_stream(&self) -> bool {
        self.bursts.left_bytes() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bursts.left_bytes())
    }
}

/// The body of an answer, which fails when it stalls.
struct Download {
    body: Incoming,
    left_bytes: u64,
    peer: Peer,
    host: String,
    stall: Duration,
    timer: Pin<Box<Sleep>>,
    _permit: OwnedSemaphorePermit,
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let kind = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Ready(Some(Ok(frame))) => {
                let (bytes, deadline) = (frame.data_ref().map_or(0, Bytes::len) as u64, Instant::now() + self.stall);
                self.timer.as_mut().reset(deadline);
                if bytes <= self.left_bytes {
                    self.left_bytes -= bytes;
                    return Poll::Ready(Some(Ok(frame)));
                }
                Kind::TooLong
            }
            Poll::Ready(Some(Err(error))) => Kind::Broken(cause(&error)),
            Poll::Pending => {
                ready!(self.timer.as_mut().poll(cx));
                Kind::Stalled(self.stall)
            }
        };
        Poll::Ready(Some(Err(Fault { peer: self.peer, host: self.host.clone(), kind }.into())))
    }
}
