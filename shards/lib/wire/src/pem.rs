//! Certificates and private keys in PEM, and what may be said about their files.
//!
//! No error quotes its input. The errors of rustls do, and a line of such a file may be a whole key.

use std::path::Path;

use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};

/// What stands in a message in place of a secret.
pub const HIDDEN: &str = "(not shown)";

/// Why a file's content cannot be used. The text follows the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// Convert it to UTF-8.
    #[error("is in UTF-16, and has to be saved as UTF-8")]
    Utf16,
    /// Replace each `\n` with a line feed.
    #[error(r"has the two characters \n in place of line ends")]
    EscapedLineEnds,
    /// Remove the passphrase.
    #[error("holds a key that is encrypted with a passphrase")]
    Encrypted,
    /// Name another file.
    #[error("contains no PEM {0}")]
    Missing(&'static str),
    /// Restore the file.
    #[error("is not valid PEM: {0}")]
    Malformed(&'static str),
}

/// The certificates in a file, in their order. At least one.
///
/// # Errors
/// See [`PemError`].
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text(file).as_bytes()).collect();
    let found = found.and_then(|found| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) });
    found.map_err(|error| explain(file, &error, "certificate"))
}

/// The first private key in a file.
///
/// # Errors
/// See [`PemError`].
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = text(file);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match text.contains("ENCRYPTED") {
        true => PemError::Encrypted,
        false => explain(file, &error, "private key"),
    })
}

/// The text without byte order marks. A chain that was joined from several files has one in front of each part.
fn text(file: &[u8]) -> String {
    String::from_utf8_lossy(file).replace('\u{feff}', "")
}

fn explain(file: &[u8], error: &pem::Error, wanted: &'static str) -> PemError {
    match error {
        _ if file.starts_with(b"\xff\xfe") || file.starts_with(b"\xfe\xff") => PemError::Utf16,
        _ if [br"-----\n", br"-----\r"].iter().any(|end| memchr::memmem::find(file, *end).is_some()) => {
            PemError::EscapedLineEnds
        }
        pem::Error::NoItemsFound => PemError::Missing(wanted),
        pem::Error::IllegalSectionStart { .. } => PemError::Malformed("there is more than its label on a BEGIN line"),
        pem::Error::MissingSectionEnd { .. } => PemError::Malformed("an END line is missing"),
        _ => PemError::Malformed("what stands between BEGIN and END is not base64"),
    }
}

/// The path of a certificate or key as a message may show it. People put the key itself where its path belongs, with or
/// without its BEGIN line, so a text is shown only if it is clearly a path.
#[must_use]
pub fn shown_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let text = path.to_string_lossy();
    // Base64 has no dots, and no key in it begins with a slash.
    let has_extension = path.extension().is_some_and(|extension| (1..=5).contains(&extension.len()));
    let is_path = has_extension || ["/", "./", "../"].iter().any(|start| text.starts_with(start));
    let has_content = text.contains("-----") || text.trim().contains(['\n', '+', '=', '{']);
    if is_path && !has_content { text.into_owned() } else { HIDDEN.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nY2VydA==\n-----END CERTIFICATE-----\n";

    #[test]
    fn byte_order_marks_and_windows_line_ends_are_skipped() {
        let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(private_key(saved(KEY).as_bytes()).unwrap().secret_der(), b"secret");
        assert_eq!(certificates(saved(CERTIFICATE).repeat(2).as_bytes()).unwrap().len(), 2);
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_cause() {
        let refusal = |text: &str| private_key(text.as_bytes()).unwrap_err();
        assert_eq!(refusal(&KEY.replace('\n', "\\n")), PemError::EscapedLineEnds);
        assert_eq!(refusal(&KEY.replace("PRIVATE", "ENCRYPTED PRIVATE")), PemError::Encrypted);
        assert_eq!(refusal(CERTIFICATE), PemError::Missing("private key"));
        for broken in [KEY.replace('\n', " "), KEY.replace("c2", "?"), KEY.replace("END", "")] {
            assert!(matches!(refusal(&broken), PemError::Malformed(_)), "{broken}");
        }
        let wide: Vec<u8> = format!("\u{feff}{CERTIFICATE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(certificates(&wide), Err(PemError::Utf16));
    }

    #[test]
    fn only_what_is_clearly_a_path_is_shown() {
        for path in ["/run/secrets/tls_key", "key.pem", "./key", "tls/server.key", "/etc/key.pem\r"] {
            assert_eq!(shown_path(path), path);
        }
        for content in [KEY, "MIGHAgEAMBMG/ByqGSM49", "/k3+x9s=", r#"{"d":"x.y"}"#, "hunter2"] {
            assert_eq!(shown_path(content), HIDDEN);
        }
    }
}
