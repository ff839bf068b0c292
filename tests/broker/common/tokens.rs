//! Tokens for tests: signed with a shared secret, or by an issuer whose keys the broker fetches.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use queen_testing::jwt::Key;
use rcgen::KeyPair;
use serde_json::{Value, json};

/// The tests' `JWT_SECRET`.
pub const SECRET: &str = "a-secret-that-no-log-may-ever-show-0123456789";

/// A new P-256 key.
pub fn new_key() -> Key {
    Key::from_pem(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").serialize_pem())
}

/// A token with these claims, signed with [`SECRET`].
pub fn token(claims: &Value) -> String {
    token_by(SECRET, claims)
}

/// A token with these claims, signed with `secret`.
pub fn token_by(secret: &str, claims: &Value) -> String {
    Key::secret(secret).token(None, claims)
}

/// The time `seconds` from now, in seconds since 1970, as in the claims of a token.
pub fn in_s(seconds: i64) -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed() + seconds
}

/// A token issuer. It signs tokens, and publishes its public keys over HTTP.
pub struct Issuer {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The keys with their names.
    keys: Mutex<Vec<(String, Key)>>,
    /// Whether responses are held back.
    is_held: Mutex<bool>,
    released: Condvar,
    fetches: AtomicUsize,
}

impl Issuer {
    /// Starts an issuer with one key, named `first`.
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("its address");
        let issuer = Self { address, shared: Arc::default() };
        issuer.add_key("first");
        let shared = Arc::clone(&issuer.shared);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&shared);
                thread::spawn(move || {
                    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                    while lines.next().is_some_and(|line| !line.is_empty()) {}
                    shared.fetches.fetch_add(1, Ordering::SeqCst);
                    let held = shared.is_held.lock().expect("not poisoned");
                    drop(shared.released.wait_while(held, |held| *held).expect("not poisoned"));
                    let keys: Vec<Value> =
                        shared.keys.lock().expect("the keys").iter().map(|(name, key)| key.jwk(Some(name))).collect();
                    let body = json!({ "keys": keys }).to_string();
                    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
                    let _disconnected = write!(&stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                });
            }
        });
        issuer
    }

    /// The URL of its key set.
    pub fn url(&self) -> String {
        format!("http://{}/keys.json", self.address)
    }

    /// Creates a P-256 key with this name and serves it from now on.
    pub fn add_key(&self, name: &str) {
        self.shared.keys.lock().expect("the keys").push((name.to_owned(), new_key()));
    }

    /// Removes a key from the key set.
    pub fn remove_key(&self, name: &str) {
        self.shared.keys.lock().expect("the keys").retain(|(known, _)| known != name);
    }

    /// Holds back all responses until [`release`](Self::release).
    pub fn hold(&self) {
        *self.shared.is_held.lock().expect("not poisoned") = true;
    }

    /// Sends the responses that were held back, and answers at once again.
    pub fn release(&self) {
        *self.shared.is_held.lock().expect("not poisoned") = false;
        self.shared.released.notify_all();
    }

    /// How many times the key set was fetched.
    pub fn fetch_count(&self) -> usize {
        self.shared.fetches.load(Ordering::SeqCst)
    }

    /// A token with these claims, signed with the key of this name.
    pub fn token(&self, name: &str, claims: &Value) -> String {
        let keys = self.shared.keys.lock().expect("the keys");
        let (_, key) = keys.iter().find(|(known, _)| known == name).expect("a key of that name");
        key.token(Some(name), claims)
    }
}
