//! Compares the decoder with hyper. Both get the same bytes and must reach the same verdict, except where a table says
//! why not.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use queen_testing::{Random, seeds};
use queen_wire::http::{HttpError, Limits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connection::{OwnedRequest, read_in_pieces};
use crate::generator::request;

/// What we refuse on purpose although hyper serves it.
const STRICTER: &[(HttpError, &str)] = &[
    (HttpError::LineEnd, "a bare LF ends a line for hyper; proxies disagree, which is how requests are smuggled"),
    (
        HttpError::HostMissing,
        "RFC 9112, 3.2: a server must refuse a 1.1 request without Host; hyper leaves it to its user",
    ),
    (HttpError::HostRepeated, "RFC 9112, 3.2, likewise"),
    (HttpError::ContentLengthRepeated, "hyper accepts equal lengths; others may not agree on two of them"),
    (HttpError::LengthAndTransferEncoding, "hyper ignores the length; RFC 9112, 6.1 allows refusing"),
    (HttpError::TransferEncoding, "hyper accepts any list that ends in chunked and leaves the rest encoded"),
    (HttpError::Expectation, "hyper ignores unknown expectations; RFC 9110, 10.1.1 has 417 for them"),
    (HttpError::Target, "hyper drops a fragment and accepts the authority form; a broker has no use for it"),
    (HttpError::TenantRepeated, "hyper does not know this header; with two tenants, none can be chosen"),
    (HttpError::AuthorizationRepeated, "hyper does not read credentials; with two of them, none can be chosen"),
    (HttpError::Chunk, "hyper accepts white space after a chunk size, and control characters in an extension"),
    (HttpError::Trailer, "hyper reads the trailers only if the service asks for them"),
    (HttpError::BlankLines, "hyper skips any number of empty lines"),
];

/// What a server does with the first request of a connection.
#[derive(Debug, PartialEq)]
enum Verdict {
    Served {
        method: String,
        path: String,
        query: Option<String>,
        body: Vec<u8>,
    },
    Refused {
        status: u16,
    },
    /// The bytes end before a verdict.
    Incomplete,
}

async fn hyper_verdict(bytes: &[u8]) -> Verdict {
    let served = Arc::new(Mutex::new(None));
    let service = service_fn(|request: Request<Incoming>| {
        let served = Arc::clone(&served);
        async move {
            let (parts, body) = request.into_parts();
            if let Ok(body) = body.collect().await {
                served.lock().expect("one thread").get_or_insert(Verdict::Served {
                    method: parts.method.to_string(),
                    path: parts.uri.path().to_owned(),
                    query: parts.uri.query().map(Into::into),
                    body: body.to_bytes().to_vec(),
                });
            }
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::new())))
        }
    });
    let (client, server) = tokio::io::duplex(64 * 1024);
    let (mut read, mut write) = tokio::io::split(client);
    let mut answer = Vec::new();
    let serving = http1::Builder::new().half_close(true).serve_connection(TokioIo::new(server), service);
    let talking = async {
        write.write_all(bytes).await.expect("the pipe is larger than any case");
        write.shutdown().await.expect("the pipe is open");
        read.read_to_end(&mut answer).await.expect("the pipe is in memory");
    };
    // A malformed request is an error of the connection. Its response shows that too, so the error is ignored here.
    let (_, ()) = tokio::join!(serving, talking);
    let verdict = served.lock().expect("one thread").take();
    verdict.unwrap_or_else(|| match answer.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok()) {
        Some(digits) if !digits.starts_with('2') && !digits.starts_with('1') => {
            Verdict::Refused { status: digits.parse().expect("a status line") }
        }
        _ => Verdict::Incomplete,
    })
}

fn our_verdict(bytes: &[u8]) -> Result<Verdict, HttpError> {
    let method = |bytes: &[u8]| {
        let line = String::from_utf8_lossy(bytes.trim_ascii_start()).into_owned();
        line.split(' ').next().unwrap_or_default().to_owned()
    };
    match read_in_pieces(bytes, &[], &Limits::default()).into_iter().next() {
        None => Ok(Verdict::Incomplete),
        Some(Err(error)) => Err(error),
        Some(Ok(OwnedRequest { path, query, body, .. })) => {
            Ok(Verdict::Served { method: method(bytes), path, query, body })
        }
    }
}

/// hyper refuses a target that is no URI. We take an unescaped `<`, `>`, `"` or backquote as it is, since curl sends them so,
/// and do not look at the host of an absolute target. Both get `/` in its place, so that the rest is still compared.
fn with_valid_target(bytes: Vec<u8>) -> Vec<u8> {
    let mut words: Vec<&[u8]> = bytes.splitn(3, |byte| *byte == b' ').collect();
    let is_taken = |target: &[u8]| our_verdict(&[b"GET ", target, b" HTTP/1.0\r\n\r\n"].concat()).is_ok();
    if let [_, target, _] = &mut words[..]
        && target.iter().all(|byte| *byte > b' ')
        && hyper::Uri::try_from(*target).is_err()
        && is_taken(target)
    {
        *target = b"/";
    }
    words.join(&b' ')
}

#[test]
fn hyper_reaches_the_same_verdict_except_for_the_table() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let (mut cases, mut served, mut refused) = (0, 0, 0);
    for seed in seeds(2_000) {
        cases += 1;
        let bytes = with_valid_target(request(&mut Random::new(seed)));
        let theirs = runtime.block_on(hyper_verdict(&bytes));
        let text = String::from_utf8_lossy(&bytes);
        match our_verdict(&bytes) {
            Ok(ours) => {
                served += u64::from(ours != Verdict::Incomplete);
                assert_eq!(ours, theirs, "seed {seed}: {text:?}");
            }
            Err(error) => {
                refused += 1;
                let agreed = match theirs {
                    // Only the class of the status must be the same. For the version we have a 5xx where hyper has a
                    // 4xx.
                    Verdict::Refused { status } => status / 100 == error.status() / 100 || error == HttpError::Version,
                    // We refuse a beginning that no continuation can make valid; hyper waits for the rest.
                    Verdict::Incomplete => true,
                    Verdict::Served { .. } => STRICTER.iter().any(|(listed, _)| *listed == error),
                };
                assert!(agreed, "seed {seed}: we say {error:?}, hyper says {theirs:?}: {text:?}");
            }
        }
    }
    // With only one kind of case, the comparison would prove nothing.
    assert!(served > cases / 4 && refused > cases / 10, "{served} served, {refused} refused of {cases}");
}
