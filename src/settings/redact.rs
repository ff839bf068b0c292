//! What may be shown of a text that is not meant to be a secret. People paste keys and URLs into the wrong place.

use queen_wire::pem::HIDDEN;

/// The text without what may be a secret: a private key, a connection string's password, a URL's user and query.
#[must_use]
pub fn redacted(text: &str) -> String {
    if text.contains("PRIVATE KEY") {
        return HIDDEN.to_owned();
    }
    let is_url = text.contains("://") || text.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    let text = if is_url { redacted_url(text) } else { text.to_owned() };
    if has_secret_assignment(&text) { HIDDEN.to_owned() } else { text }
}

/// Whether a text has something like `password=`, as a connection string has, or two lines of an env file that were
/// joined.
fn has_secret_assignment(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    ["password=", "secret=", "_previous=", "_pin=", "_key=", "token="].iter().any(|name| text.contains(name))
}

/// A URL, valid or not, without what stands before its last `@` and behind its first `?`.
pub(super) fn redacted_url(text: &str) -> String {
    let (place, query) = text.split_once('?').map_or((text, None), |(place, query)| (place, Some(query)));
    // Either a password has a `?` or the query has an `@`.
    if query.is_some_and(|query| query.contains('@')) {
        return HIDDEN.to_owned();
    }
    let place = place.rsplit_once('@').map_or_else(|| place.to_owned(), |(_, host)| format!("{HIDDEN}@{host}"));
    if query.is_some() { format!("{place}?{HIDDEN}") } else { place }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_keeps_its_host_and_path() {
        assert_eq!(redacted("ws://u:p@ss@host/path?key=k"), "(not shown)@host/path?(not shown)");
        assert_eq!(redacted("user:password@host:1"), "(not shown)@host:1");
        assert_eq!(redacted("https://issuer.example/realm"), "https://issuer.example/realm");
    }

    #[test]
    fn a_text_in_which_the_secret_cannot_be_told_from_the_rest_is_hidden() {
        for text in [
            "ws://u:p?ss@host",
            "ws://host?key=a@b",
            "host=db password=x",
            "6632 JWT_SECRET=x",
            "true\nPG_PASSWORD=x",
            "-----BEGIN EC PRIVATE KEY-----",
        ] {
            assert_eq!(redacted(text), HIDDEN);
        }
    }
}
