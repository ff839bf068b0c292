//! The client's side of a login by SCRAM (RFC 5802), without channel binding. Like Kafka, it does not normalise passwords.

use std::num::NonZeroU32;

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::{digest, hmac, pbkdf2};

use crate::access::Mechanism;

/// The hashing holds up the executor. Apache Kafka allows 16,384.
const ITERATIONS_MAX: u32 = 100_000;

/// One login.
pub(super) struct Scram {
    algorithms: (hmac::Algorithm, pbkdf2::Algorithm),
    nonce: String,
    /// The first message without its header.
    first: String,
}

/// The client's second message, and the answer of a server that knows the password.
pub(super) struct Proof {
    pub(super) message: String,
    pub(super) expected: String,
}

impl Scram {
    /// Also returns the first message.
    pub(super) fn begin(mechanism: Mechanism, user: &str, nonce: String) -> (Self, String) {
        let algorithms = match mechanism {
            Mechanism::ScramSha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            _ => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        };
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("n,,{first}");
        (Self { algorithms, nonce, first }, message)
    }

    /// Answers the server's challenge. `None` if that is malformed, or belongs to another login.
    pub(super) fn prove(&self, challenge: &[u8], password: &str) -> Option<Proof> {
        let challenge = std::str::from_utf8(challenge).ok()?;
        let field = |name| challenge.split(',').find_map(|field| field.strip_prefix(name));
        let nonce = field("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = BASE64_STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse().ok().filter(|count: &NonZeroU32| count.get() <= ITERATIONS_MAX)?;

        let (mac, derivation) = self.algorithms;
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
        let mut salted = vec![0; mac.digest_algorithm().output_len()];
        pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
        let (client_key, server_key) = (sign(&salted, "Client Key"), sign(&salted, "Server Key"));
        let unproved = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{unproved}", self.first);
        let signature = sign(digest::digest(mac.digest_algorithm(), client_key.as_ref()).as_ref(), &transcript);
        let proof: Vec<_> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        Some(Proof {
            message: format!("{unproved},p={}", BASE64_STANDARD.encode(proof)),
            expected: format!("v={}", BASE64_STANDARD.encode(sign(server_key.as_ref(), &transcript))),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_escaped_and_a_foreign_or_costly_challenge_gets_no_proof() {
        let (scram, first) = Scram::begin(Mechanism::ScramSha256, "a,b=c", "own".into());
        assert_eq!(first, "n,,n=a=2Cb=3Dc,r=own");
        assert!(scram.prove(b"r=own1,s=AAAA,i=2", "secret").unwrap().message.starts_with("c=biws,r=own1,p="));
        for challenge in ["", "r=other,s=AAAA,i=2", "r=own1,s=?,i=2", "r=own1,s=AAAA,i=0", "r=own1,s=AAAA,i=100001"] {
            assert!(scram.prove(challenge.as_bytes(), "secret").is_none(), "{challenge}");
        }
    }
}
