//! Signs JSON Web Tokens. It shares no code with the broker's verifier, whose tests also have tokens from OpenSSL.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use ring::{
    hmac,
    rand::SystemRandom,
    rsa::PublicKeyComponents,
    signature::{self, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, RsaEncoding, RsaKeyPair},
};
use serde_json::{Value, json};

/// A key that signs tokens.
pub enum Key {
    /// For HS256, HS384 and HS512.
    Secret(Vec<u8>),
    /// For RS256, RS384, RS512 and PS256.
    Rsa(RsaKeyPair),
    /// For ES256.
    P256(EcdsaKeyPair),
}

impl Key {
    /// A shared secret.
    pub fn secret(secret: impl AsRef<[u8]>) -> Self {
        Self::Secret(secret.as_ref().to_vec())
    }

    /// A private RSA or P-256 key in PKCS #8.
    pub fn from_pem(pem: &str) -> Self {
        let text: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
        let der = STANDARD.decode(text).expect("PEM");
        RsaKeyPair::from_pkcs8(&der).map(Self::Rsa).unwrap_or_else(|_| {
            let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der, &SystemRandom::new());
            Self::P256(key.expect("an RSA or P-256 key"))
        })
    }

    /// A token with the key's usual algorithm, which names the key if it has an `id`.
    pub fn token(&self, id: Option<&str>, claims: &Value) -> String {
        let algorithm = match self {
            Self::Secret(_) => "HS256",
            Self::Rsa(_) => "RS256",
            Self::P256(_) => "ES256",
        };
        self.token_with(&with_id(json!({ "typ": "JWT", "alg": algorithm }), id), claims)
    }

    /// A token with this header, signed as its `alg` says.
    pub fn token_with(&self, header: &Value, claims: &Value) -> String {
        let algorithm = header["alg"].as_str().expect("an algorithm");
        self.sign(algorithm, header.to_string().as_bytes(), claims.to_string().as_bytes())
    }

    /// A token with exactly these parts, which need not be JSON.
    pub fn sign(&self, algorithm: &str, header: &[u8], claims: &[u8]) -> String {
        let message = format!("{}.{}", encode(header), encode(claims));
        let (bytes, random) = (message.as_bytes(), SystemRandom::new());
        let mac = |hash, secret| encode(hmac::sign(&hmac::Key::new(hash, secret), bytes));
        let rsa = |padding: &'static dyn RsaEncoding, key: &RsaKeyPair| {
            let mut signature = vec![0; key.public().modulus_len()];
            key.sign(padding, &random, bytes, &mut signature).expect("a signature");
            encode(signature)
        };
        let signature = match (self, algorithm) {
            (Self::Secret(secret), "HS256") => mac(hmac::HMAC_SHA256, secret),
            (Self::Secret(secret), "HS384") => mac(hmac::HMAC_SHA384, secret),
            (Self::Secret(secret), "HS512") => mac(hmac::HMAC_SHA512, secret),
            (Self::Rsa(key), "RS256") => rsa(&signature::RSA_PKCS1_SHA256, key),
            (Self::Rsa(key), "RS384") => rsa(&signature::RSA_PKCS1_SHA384, key),
            (Self::Rsa(key), "RS512") => rsa(&signature::RSA_PKCS1_SHA512, key),
            (Self::Rsa(key), "PS256") => rsa(&signature::RSA_PSS_SHA256, key),
            (Self::P256(key), "ES256") => encode(key.sign(&random, bytes).expect("a signature")),
            _ => panic!("this key cannot sign with {algorithm}"),
        };
        format!("{message}.{signature}")
    }

    /// Its public half as a JSON Web Key, without an `alg`.
    pub fn jwk(&self, id: Option<&str>) -> Value {
        let jwk = match self {
            Self::Secret(_) => panic!("a secret has no public half"),
            Self::Rsa(key) => {
                let PublicKeyComponents::<Vec<u8>> { n, e } = key.public().into();
                json!({ "kty": "RSA", "n": encode(n), "e": encode(e) })
            }
            Self::P256(key) => {
                // The first byte says that the point is not compressed.
                let (x, y) = key.public_key().as_ref()[1..].split_at(32);
                json!({ "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y) })
            }
        };
        with_id(jwk, id)
    }
}

fn with_id(mut object: Value, id: Option<&str>) -> Value {
    if let Some(id) = id {
        object["kid"] = id.into();
    }
    object
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
