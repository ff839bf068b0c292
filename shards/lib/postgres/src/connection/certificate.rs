//! Checks the server's certificate. Beyond what rustls takes, this takes what libpq does and PostgreSQL's manual has
//! people create: a certificate that is itself in the trusted file, and one whose only name is its common name.

use ring::digest;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, oid_registry as oid, prelude::FromDer,
    signature_algorithm::SignatureAlgorithm,
};

/// Which certificates are trusted.
#[derive(Debug)]
pub(crate) struct Trust {
    issuers: RootCertStore,
    /// The same certificates. A server may present one of them as its own.
    certificates: Vec<CertificateDer<'static>>,
    checks_name: bool,
}

impl Trust {
    /// `None` if no certificate can be read.
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>, checks_name: bool) -> Option<Self> {
        let mut issuers = RootCertStore::empty();
        issuers.add_parsable_certificates(certificates.iter().cloned());
        (!issuers.is_empty()).then_some(Self { issuers, certificates, checks_name })
    }
}

/// Without trust it takes any certificate, and only checks that the server has its key. It reads that key itself, since
/// rustls cannot read X.509 version 1, which `openssl x509 -req` creates.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) trust: Option<Trust>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        let (_, certificate) = X509Certificate::from_der(presented).map_err(|_| CertificateError::BadEncoding)?;
        if trust.certificates.contains(presented) {
            let (validity, now) = (certificate.validity(), now.as_secs().cast_signed());
            if now < validity.not_before.timestamp() {
                return Err(CertificateError::NotValidYet.into());
            }
            if now > validity.not_after.timestamp() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let parsed = ParsedCertificate::try_from(presented)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &trust.issuers,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if trust.checks_name && !has_common_name(&certificate, name) {
            verify_server_name(
                &ParsedCertificate::try_from(presented).map_err(|_| CertificateError::NotValidForName)?,
                name,
            )?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let key = &certificate.public_key().subject_public_key.data;
        // In TLS 1.2 a scheme stands for several algorithms, and a key fits one of them.
        let schemes = self.algorithms.mapping.iter();
        let mut algorithms = schemes.filter(|(scheme, _)| *scheme == signature.scheme).flat_map(|(_, of)| *of);
        if algorithms.any(|algorithm| algorithm.verify_signature(key, message, signature.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Whether the common name is that of the host. It counts only if there is no alternative name of the host's kind.
fn has_common_name(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let is_address = matches!(host, ServerName::IpAddress(_));
    let is_of_kind = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(_) => !is_address,
        GeneralName::IPAddress(_) => is_address,
        _ => false,
    };
    let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
    if alternatives.is_some_and(|names| names.value.general_names.iter().any(is_of_kind)) {
        return false;
    }
    let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let (Some(common), host) = (common, host.to_str()) else { return false };
    match (common.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => !is_address && domain.eq_ignore_ascii_case(rest),
        _ => common.eq_ignore_ascii_case(&host),
    }
}

/// Whether a certificate is for this public key.
pub(crate) fn has_key(certificate: &CertificateDer<'_>, key: &[u8]) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| certificate.public_key().raw == key)
}

/// The hash of a certificate that binds a login to it (RFC 5929, section 4.1). `None` if its signature names no hash.
pub(crate) fn end_point(der: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let named = match SignatureAlgorithm::try_from(&certificate.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_owned(),
        Ok(SignatureAlgorithm::ED25519) => return None,
        _ => certificate.signature_algorithm.algorithm.clone(),
    };
    let hash = if [oid::OID_PKCS1_SHA384WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA384, oid::OID_NIST_HASH_SHA384]
        .contains(&named)
    {
        &digest::SHA384
    } else if [oid::OID_PKCS1_SHA512WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA512, oid::OID_NIST_HASH_SHA512].contains(&named)
    {
        &digest::SHA512
    } else {
        &digest::SHA256
    };
    Some(digest::digest(hash, der).as_ref().to_vec())
}

/// What an operator can do about a certificate that was refused.
pub(crate) fn remedy(fault: &CertificateError) -> &'static str {
    match fault {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "name a file with the certificate of its issuer in sslrootcert or PG_SSLROOTCERT"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "connect to a name that is in the certificate, or use sslmode=verify-ca"
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "renew the certificate, or set this machine's clock",
        _ => {
            "add the server's own certificate to the file in sslrootcert, or issue it again as X.509 version 3: give \
             `openssl x509 -req` the option -extfile with a file of the lines subjectAltName=DNS:<host> and \
             basicConstraints=CA:FALSE"
        }
    }
}
