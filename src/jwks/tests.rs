//! The fetcher against issuers of every kind: good, slow, dead, verbose, changing.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;

use queen_auth::{Authenticator, Denial, UNKNOWN_KEY_COOLDOWN_S, Verifier, VerifierConfig};
use queen_testing::{TIMEOUT, free_port, jwt::Key};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use super::*;

const P256: &str = include_str!("../../shards/lib/auth/tests/keys/p256.pem");

/// Only what a test asks for is due, and a failure is followed by a retry at once.
const LONG_TIMEOUTS: Timing = Timing {
    connect_max: TIMEOUT,
    fetch_max: TIMEOUT,
    refresh: Duration::from_secs(3600),
    backoff_min: Duration::from_millis(1),
    backoff_max: Duration::from_millis(4),
};

/// For issuers that are slow.
const SHORT_TIMEOUT: Timing = Timing { fetch_max: Duration::from_millis(100), ..LONG_TIMEOUTS };

/// Serves every connection on a thread of its own. `serve` gets the number of the connection.
fn issuer(listener: TcpListener, serve: impl Fn(usize, TcpStream) + Send + Sync + 'static) {
    let serve = Arc::new(serve);
    thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let serve = Arc::clone(&serve);
            thread::spawn(move || serve(number, stream.expect("a connection")));
        }
    });
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    (listener, address)
}

fn start(address: SocketAddr, timing: Timing) -> (Fetcher, Arc<SharedKeys>) {
    let shared = Arc::new(SharedKeys::default());
    let url = format!("http://{address}/keys?app=queen").parse().expect("a URL");
    let fetcher = Fetcher::start_with_timing(url, Arc::clone(&shared), timing).expect("a thread");
    (fetcher, shared)
}

/// Reads a request to its end. A client that gave up has none.
fn read_request(stream: &mut impl Read) -> Option<String> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).ok()?;
        request.extend(byte);
    }
    String::from_utf8(request).ok()
}

/// Answers a request. It does not matter whether the client reads the answer to its end.
fn answer(stream: &mut (impl Read + Write), status: &str, headers: &str, body: &str) {
    let length = body.len();
    let _ = read_request(stream);
    let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {length}\r\n{headers}\r\n{body}");
}

fn key_set(id: &str) -> String {
    json!({ "keys": [Key::from_pem(P256).jwk(Some(id))] }).to_string()
}

fn token(id: &str) -> String {
    Key::from_pem(P256).token(Some(id), &json!({"role": "admin"}))
}

fn shard(shared: &Arc<SharedKeys>) -> Authenticator {
    let config = VerifierConfig { has_jwks: true, ..VerifierConfig::default() };
    Authenticator::new(Arc::new(Verifier::new(config).expect("keys are fetched")), Some(Arc::clone(shared)))
}

/// Waits for something that has to happen sooner or later.
fn until(holds: impl Fn() -> bool) {
    let give_up = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < give_up, "it did not happen within a minute");
        thread::sleep(Duration::from_millis(1));
    }
}

/// The result of one fetch from an issuer that `serve` stands for.
fn outcome(timing: Timing, serve: impl Fn(usize, TcpStream) + Send + Sync + 'static) -> Result<usize, String> {
    let (listener, address) = listen();
    issuer(listener, serve);
    let url = format!("http://{address}/keys?app=queen").parse().expect("a URL");
    Source::new(url, timing).fetch().map(|keys| keys.len()).map_err(|error| error.to_string())
}

fn failure(text: &str) -> Result<usize, String> {
    Err(text.to_owned())
}

#[test]
fn keys_are_fetched_at_once_from_the_path_and_with_the_query() {
    let (listener, address) = listen();
    let (send, requests) = mpsc::channel();
    issuer(listener, move |_, mut stream| {
        send.send(read_request(&mut stream)).expect("the test waits");
        let body = key_set("a");
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("the fetcher reads");
    });
    let (_fetcher, shared) = start(address, LONG_TIMEOUTS);
    let request = requests.recv().expect("a request").expect("a whole one");
    assert!(request.starts_with("GET /keys?app=queen HTTP/1.1\r\n"), "{request}");
    until(|| shared.current().is_some());
    assert!(shard(&shared).authenticate(Some(token("a").as_bytes()), now_s()).is_ok());
}

#[test]
fn a_rotated_key_is_fetched_when_the_first_token_names_it() {
    let (listener, address) = listen();
    issuer(listener, |number, mut stream| {
        answer(&mut stream, "200 OK", "", &key_set(if number == 0 { "old" } else { "new" }));
    });
    let (_fetcher, shared) = start(address, LONG_TIMEOUTS);
    until(|| shared.fetches_done() == 1);
    let mut shard = shard(&shared);
    let cooled_s = now_s() + UNKNOWN_KEY_COOLDOWN_S;
    let (old, new) = (token("old"), token("new"));
    assert!(shard.authenticate(Some(old.as_bytes()), cooled_s).is_ok());
    assert_eq!(shard.authenticate(Some(new.as_bytes()), cooled_s), Err(Denial::Wait { until: 2 }));
    until(|| shared.fetches_done() == 2);
    assert!(shard.authenticate(Some(new.as_bytes()), cooled_s).is_ok());
    assert!(shard.authenticate(Some(old.as_bytes()), now_s()).is_err(), "its key was withdrawn");
}

#[test]
fn keys_are_fetched_again_at_intervals() {
    let (listener, address) = listen();
    issuer(listener, |_, mut stream| answer(&mut stream, "200 OK", "", &key_set("a")));
    let (_fetcher, shared) = start(address, Timing { refresh: Duration::from_millis(1), ..LONG_TIMEOUTS });
    until(|| shared.fetches_done() >= 3);
}

#[test]
fn a_dead_issuer_is_tried_until_it_answers() {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let (_fetcher, shared) = start(address, LONG_TIMEOUTS);
    until(|| shared.fetches_done() >= 3);
    assert!(shared.current().is_none());
    let listener = TcpListener::bind(address).expect("the port is held");
    issuer(listener, |_, mut stream| answer(&mut stream, "200 OK", "", &key_set("a")));
    until(|| shared.current().is_some());
}

#[test]
fn an_issuer_that_starts_to_fail_leaves_the_keys_in_use() {
    let (listener, address) = listen();
    issuer(listener, |number, mut stream| {
        let body = if number == 0 { key_set("a") } else { "<html>".into() };
        answer(&mut stream, "200 OK", "", &body);
    });
    let (_fetcher, shared) = start(address, Timing { refresh: Duration::from_millis(1), ..LONG_TIMEOUTS });
    until(|| shared.fetches_done() >= 4);
    assert!(shard(&shared).authenticate(Some(token("a").as_bytes()), now_s()).is_ok());
}

#[test]
fn a_response_without_a_key_set_is_a_failure() {
    let fetched = |status: &'static str, body: &'static str| {
        outcome(LONG_TIMEOUTS, move |_, mut stream| answer(&mut stream, status, "", body))
    };
    assert_eq!(fetched("200 OK", "<html>"), failure("it is not a JSON Web Key Set"));
    assert_eq!(fetched("204 No Content", ""), failure("it is not a JSON Web Key Set"));
    let empty =
        failure("it has no usable key: neither an RSA key of at least 2048 bits nor a P-256 key for signatures");
    assert_eq!(fetched("200 OK", r#"{"keys":[]}"#), empty);
    assert_eq!(fetched("500 Internal Server Error", r#"{"keys":[]}"#), failure("the issuer answered with status 500"));
    assert_eq!(fetched("404 Not Found", ""), failure("the issuer answered with status 404"));
}

#[test]
fn a_response_that_is_not_http_is_a_failure() {
    let fetched = outcome(LONG_TIMEOUTS, |_, mut stream| {
        let _ = read_request(&mut stream);
        let _ = stream.write_all(b"220 mail ready\r\n\r\n");
    });
    assert_eq!(fetched, failure("the response is not valid HTTP"));
    let cut = outcome(LONG_TIMEOUTS, |_, stream| drop(stream));
    assert!(cut.is_err());
}

#[test]
fn a_response_that_is_too_large_is_not_read_to_its_end() {
    let fetched = outcome(LONG_TIMEOUTS, |_, mut stream| {
        let _ = read_request(&mut stream);
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n");
        // Writes without an end, until the fetcher stops reading.
        while stream.write_all(&[b' '; 4096]).is_ok() {}
    });
    assert_eq!(fetched, failure("the response is larger than 1048576 bytes"));
}

#[test]
fn an_issuer_that_does_not_answer_in_time_is_given_up() {
    let (held, hold) = mpsc::channel::<()>();
    let hold = std::sync::Mutex::new(hold);
    let fetched = outcome(SHORT_TIMEOUT, move |_, _stream| {
        // The connection stays open until the test ends.
        let _ = hold.lock().expect("one connection").recv();
    });
    assert_eq!(fetched, failure("no answer within 0.1 s"));
    drop(held);
}

#[test]
fn an_issuer_that_answers_byte_by_byte_is_given_up() {
    let fetched = outcome(SHORT_TIMEOUT, |_, mut stream| {
        let _ = read_request(&mut stream);
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n");
        while stream.write_all(b" ").is_ok() {
            thread::sleep(Duration::from_millis(1));
        }
    });
    assert_eq!(fetched, failure("no answer within 0.1 s"));
}

#[test]
fn redirects_are_followed_three_times() {
    let chain = |length: usize| {
        outcome(LONG_TIMEOUTS, move |number, mut stream| {
            if number < length {
                answer(&mut stream, "302 Found", &format!("location: /keys/{number}\r\n"), "");
            } else {
                answer(&mut stream, "200 OK", "", &key_set("a"));
            }
        })
    };
    assert_eq!(chain(3), Ok(1));
    assert_eq!(chain(4), failure("more than 3 redirects"));
}

#[test]
fn dropping_a_fetcher_does_not_block_and_ends_it() {
    let (listener, address) = listen();
    let (accepted, is_accepted) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    issuer(listener, move |_, _stream| {
        accepted.send(()).expect("the test waits");
        let _ = released.lock().expect("one connection").recv();
    });
    let (fetcher, shared) = start(address, LONG_TIMEOUTS);
    is_accepted.recv().expect("a fetch is under way");
    drop(fetcher);
    assert_eq!(shared.fetches_done(), 0, "the issuer has not answered yet");
    drop(release);
    until(|| Arc::strong_count(&shared) == 1);
}

#[test]
fn the_logged_url_has_no_query() {
    let source = Source::new("https://issuer.example:8443/keys?key=s3cret".parse().expect("a URL"), LONG_TIMEOUTS);
    assert_eq!(source.name, "https://issuer.example:8443/keys");
}

/// An issuer on 127.0.0.1 that answers over TLS. Returns its URL, and the authority that vouches for it.
fn encrypted_issuer(
    body: impl Fn() -> (&'static str, String, String) + Send + Sync + 'static,
) -> (Uri, CertificateDer<'static>) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("an authority");
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["127.0.0.1".into()]).expect("a name");
    let certificate = params.signed_by(&key, &authority).expect("a certificate");
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
    let config = ServerConfig::builder_with_provider(queen_trust::provider())
        .with_safe_default_protocol_versions()
        .expect("the default TLS versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .expect("a pair");
    let config = Arc::new(config);
    let (listener, address) = listen();
    issuer(listener, move |_, stream| {
        let session = ServerConnection::new(Arc::clone(&config)).expect("a session");
        let mut stream = StreamOwned::new(session, stream);
        let (status, headers, body) = body();
        answer(&mut stream, status, &headers, &body);
        stream.conn.send_close_notify();
        let _ = stream.flush();
    });
    let url = format!("https://{address}/keys").parse().expect("a URL");
    (url, authority.der().clone())
}

#[test]
fn keys_are_fetched_over_tls_from_an_issuer_with_a_trusted_certificate() {
    let (url, authority) = encrypted_issuer(|| ("200 OK", String::new(), key_set("a")));
    let source = Source::trusting(vec![authority], url, LONG_TIMEOUTS);
    assert_eq!(source.fetch().map_err(|error| error.to_string()).map(|keys| keys.len()), Ok(1));
}

#[test]
fn an_issuer_with_an_untrusted_certificate_is_refused() {
    let (url, _) = encrypted_issuer(|| ("200 OK", String::new(), key_set("a")));
    let refused = Source::trusting(Vec::new(), url, LONG_TIMEOUTS).fetch().expect_err("its certificate is not trusted");
    assert!(matches!(refused, FetchError::Tls(_) | FetchError::Io(_)), "{refused}");
    assert!(refused.to_string().contains("certificate"), "{refused}");
}

#[test]
fn a_redirect_out_of_tls_is_not_followed() {
    let (listener, plain) = listen();
    issuer(listener, |_, mut stream| answer(&mut stream, "200 OK", "", &key_set("a")));
    let (url, authority) =
        encrypted_issuer(move || ("302 Found", format!("location: http://{plain}/keys\r\n"), String::new()));
    let refused = Source::trusting(vec![authority], url, LONG_TIMEOUTS).fetch().map(|keys| keys.len());
    assert_eq!(refused.map_err(|error| error.to_string()), failure("a redirect from https to http"));
}
