//! A public key that verifies tokens, read from PEM or from a JSON Web Key.
//!
//! Every key is checked completely when it is read, so that an unusable one is noticed then and not with the first
//! token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey as UnparsedPoint, agree_ephemeral};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_FIXED, EcdsaVerificationAlgorithm, RSA_PKCS1_2048_8192_SHA256,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::{PublicKey as ParsedKey, RSAPublicKey};
use x509_parser::x509::SubjectPublicKeyInfo;

/// The sizes of an RSA modulus, in bits, that are accepted. RFC 7518 section 3.3 requires the lower limit, and the
/// cryptographic library has the upper one.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// The largest RSA exponent that the cryptographic library accepts. Nearly all keys have 65537.
const RSA_EXPONENT_MAX: u64 = (1 << 33) - 1;

/// What checking a signature takes of the [budget](queen_coop). No cache helps against wrong ones.
const SIGNATURE_UNITS: usize = 150;

/// What a public key's signatures are called in a token's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    /// RSA with PKCS #1 v1.5 padding and SHA-256.
    Rs256,
    /// ECDSA on the curve P-256 with SHA-256.
    Es256,
}

impl Algorithm {
    /// The algorithm with this name in RFC 7518.
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "RS256" => Some(Self::Rs256),
            "ES256" => Some(Self::Es256),
            _ => None,
        }
    }
}

/// An RSA key, which verifies RS256, or a key on the curve P-256, which verifies ES256.
#[derive(Clone, Debug, PartialEq)]
pub enum PublicKey {
    /// RSA. Both numbers are big-endian, without leading zeros.
    Rsa {
        /// The modulus.
        modulus: Box<[u8]>,
        /// The public exponent.
        exponent: Box<[u8]>,
    },
    /// On the curve P-256.
    P256 {
        /// The point's coordinates, uncompressed, after a byte of 4.
        point: Box<[u8]>,
    },
}

/// The members of a JSON Web Key that matter. RFC 7517 and RFC 7518 section 6 define them.
#[derive(Deserialize)]
pub(crate) struct Jwk {
    #[serde(rename = "kid")]
    pub(crate) id: Option<Box<str>>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    #[serde(rename = "key_ops")]
    operations: Option<Vec<String>>,
    #[serde(rename = "alg")]
    algorithm: Option<String>,
    #[serde(flatten)]
    numbers: JwkNumbers,
}

/// The numbers that a key of each type consists of, in base64.
#[derive(Deserialize)]
#[serde(tag = "kty")]
enum JwkNumbers {
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
    #[serde(rename = "EC")]
    EllipticCurve { crv: String, x: String, y: String },
}

impl PublicKey {
    /// Reads a `PUBLIC KEY` or `RSA PUBLIC KEY` in PEM. The two characters `\n` count as the end of a line too, since
    /// environment variables often cannot hold others. Returns `None` when it is anything else.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<Self> {
        let text = text.trim_start_matches('\u{feff}').replace("\\n", "\n");
        let (_, pem) = parse_x509_pem(text.trim_start().as_bytes()).ok()?;
        match pem.label.as_str() {
            "PUBLIC KEY" => Self::from_der(&pem.contents),
            "RSA PUBLIC KEY" => {
                let (_, key) = RSAPublicKey::from_der(&pem.contents).ok()?;
                Self::rsa(key.modulus, key.exponent)
            }
            _ => None,
        }
    }

    /// Reads a key in the DER form that a `PUBLIC KEY` in PEM contains. Returns `None` when it is anything else.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        match SubjectPublicKeyInfo::from_der(der).ok()?.1.parsed().ok()? {
            ParsedKey::RSA(key) => Self::rsa(key.modulus, key.exponent),
            // A key on another curve is not a point of this one.
            ParsedKey::EC(point) => Self::p256(point.data()),
            _ => None,
        }
    }

    /// Reads a JSON Web Key. Returns `None` when the key is of another type, too small, not a point of the curve, or
    /// not meant for signatures of the one algorithm that keys of its type verify here.
    pub(crate) fn from_jwk(jwk: &Jwk) -> Option<Self> {
        let is_for_signatures = jwk.purpose.as_ref().is_none_or(|purpose| purpose == "sig")
            && jwk
                .operations
                .as_ref()
                .is_none_or(|operations| operations.iter().any(|operation| operation == "verify"));
        if !is_for_signatures {
            return None;
        }
        let decode = |number| URL_SAFE_NO_PAD.decode(number).ok();
        let key = match &jwk.numbers {
            JwkNumbers::Rsa { n, e } => Self::rsa(&decode(n)?, &decode(e)?)?,
            JwkNumbers::EllipticCurve { crv, x, y } if crv == "P-256" => {
                Self::p256(&[&[4], &*decode(x)?, &*decode(y)?].concat())?
            }
            JwkNumbers::EllipticCurve { .. } => return None,
        };
        let is_for_algorithm = |name: &String| Algorithm::named(name) == Some(key.algorithm());
        jwk.algorithm.as_ref().is_none_or(is_for_algorithm).then_some(key)
    }

    /// An RSA key that the cryptographic library accepts, from big-endian numbers.
    fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let (modulus, exponent) = (without_leading_zeros(modulus), without_leading_zeros(exponent));
        let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
        let is_odd = |number: &[u8]| number.last().is_some_and(|byte| byte % 2 == 1);
        let exponent_value = exponent.iter().try_fold(0_u64, |value, byte| {
            Some(value << 8 | u64::from(*byte)).filter(|value| *value <= RSA_EXPONENT_MAX)
        })?;
        (RSA_BITS.contains(&bits) && is_odd(modulus) && is_odd(exponent) && exponent_value >= 3)
            .then(|| Self::Rsa { modulus: modulus.into(), exponent: exponent.into() })
    }

    /// A point of the curve P-256.
    fn p256(point: &[u8]) -> Option<Self> {
        // The library has no function that only checks a point, but it agrees on keys with nothing else.
        let own = EphemeralPrivateKey::generate(&ECDH_P256, &SystemRandom::new()).ok()?;
        agree_ephemeral(own, &UnparsedPoint::new(&ECDH_P256, point), |_| ()).ok()?;
        Some(Self::P256 { point: point.into() })
    }

    /// The one algorithm that it verifies.
    pub(crate) fn algorithm(&self) -> Algorithm {
        match self {
            Self::Rsa { .. } => Algorithm::Rs256,
            Self::P256 { .. } => Algorithm::Es256,
        }
    }

    /// Whether this key's owner signed the message. The signature has the form that tokens have.
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        self.verifies_in(&ECDSA_P256_SHA256_FIXED, message, signature)
    }

    /// The same for a signature as most libraries write it: that of a P-256 key is in DER.
    #[must_use]
    pub fn verifies_der(&self, message: &[u8], signature: &[u8]) -> bool {
        self.verifies_in(&ECDSA_P256_SHA256_ASN1, message, signature)
    }

    fn verifies_in(&self, p256_form: &'static EcdsaVerificationAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        queen_coop::spend(SIGNATURE_UNITS);
        match self {
            Self::Rsa { modulus, exponent } => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature).is_ok()
            }
            Self::P256 { point } => UnparsedPublicKey::new(p256_form, point).verify(message, signature).is_ok(),
        }
    }
}

fn without_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}
