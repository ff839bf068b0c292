//! Where a bucket is, and how to log in. The types hold only what is valid.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
};

use percent_encoding::percent_decode_str;

/// S3's keys have at most 1,024 bytes, with the name of the object.
const PREFIX_BYTES_MAX: usize = 900;

/// What [`open`](crate::open) needs. A directory needs only the location.
#[derive(Clone, Debug)]
pub struct BucketConfig {
    /// The bucket and its prefix, or the directory.
    pub location: Location,
    /// The server. Without one it is Amazon S3.
    pub endpoint: Option<Endpoint>,
    /// Whether the bucket's name is part of the host's name at that server, and not of the path.
    pub is_virtual_hosted: bool,
    /// The region that requests are signed for.
    pub region: Region,
    /// What they are signed with.
    pub credentials: Option<Credentials>,
}

/// `s3://bucket/prefix` or `file:///directory`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    url: String,
    pub(crate) place: BucketKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BucketKind {
    /// The prefix is empty, or ends with a slash.
    S3 {
        bucket: String,
        prefix: String,
    },
    Directory(PathBuf),
}

impl Location {
    /// Reads a URL. A slash at its end makes no difference.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let url = text.trim_end_matches('/');
        let place = match url.split_once("://")? {
            ("s3", rest) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_bucket = is_word(bucket, "-_.") && bucket.starts_with(char::is_alphanumeric);
                let is_prefix = prefix.is_empty() || (is_path(prefix) && prefix.len() <= PREFIX_BYTES_MAX);
                let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
                (is_bucket && bucket.len() <= 255 && is_prefix)
                    .then(|| BucketKind::S3 { bucket: bucket.into(), prefix })?
            }
            ("file", path) if path.starts_with('/') && !path.contains(['?', '#']) && path.trim() == path => {
                let path = percent_decode_str(path).decode_utf8().ok()?;
                let is_text = !path.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER);
                is_text.then(|| BucketKind::Directory(path.into_owned().into()))?
            }
            _ => return None,
        };
        Some(Self { url: url.to_owned(), place })
    }

    /// Whether it is a `file://` URL.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        matches!(self.place, BucketKind::Directory(_))
    }

    /// Whether it is this directory, by whatever path.
    #[must_use]
    pub fn is_at(&self, dir: &std::path::Path) -> bool {
        let resolved = |path: &std::path::Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
        matches!(&self.place, BucketKind::Directory(own) if resolved(own) == resolved(dir))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// The URL of a server, without user, password and query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(String);

impl Endpoint {
    /// Reads an `http` or `https` URL.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let url = text.trim_end_matches('/');
        let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
        let (authority, path) = rest.split_once('/').map_or((rest, None), |(left, path)| (left, Some(path)));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
            _ => (authority, None),
        };
        let is_port = |port: &str| is_word(port, "") && port.parse().is_ok_and(|port: u16| port > 0);
        (is_host(host) && port.is_none_or(is_port) && path.is_none_or(is_path)).then(|| Self(url.to_owned()))
    }

    /// The virtual-hosted URL of a bucket at this server. `None` if the two make no name of a host, as with an IP address.
    #[must_use]
    pub fn of_bucket(&self, location: &Location) -> Option<Self> {
        let (BucketKind::S3 { bucket, .. }, Some((scheme, rest))) = (&location.place, self.0.split_once("://")) else {
            return None;
        };
        Self::parse(&format!("{scheme}://{bucket}.{rest}"))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A region, such as `eu-west-1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region(String);

impl Region {
    /// Reads a name that can be part of a host's name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        (is_word(text, "-_") && text.len() <= 63).then(|| Self(text.to_owned()))
    }
}

impl Default for Region {
    /// The one that servers without regions expect.
    fn default() -> Self {
        Self("us-east-1".to_owned())
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where the keys come from.
#[derive(Clone, Debug)]
pub enum Credentials {
    /// Fixed keys from the settings. No other source is asked.
    Keys(Keys),
    /// From the `AWS_*` variables, or else from the metadata service of the machine.
    Cloud,
}

/// The keys of an account. They are never shown.
#[derive(Clone)]
pub struct Keys {
    /// The name of the key.
    pub access_key_id: String,
    /// The key.
    pub secret_access_key: String,
    /// What temporary keys come with.
    pub session_token: Option<String>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

/// Whether a text has ASCII letters, digits and `others`, and at least one.
fn is_word(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

/// Whether a path means the same to every server and proxy.
fn is_path(path: &str) -> bool {
    path.split('/').all(|part| is_word(part, "-_.=") && !matches!(part, "." | ".."))
}

fn is_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    let labels = || host.strip_suffix('.').unwrap_or(host).split('.');
    // A name that ends with a number is a mistyped address.
    let is_numeric = labels().next_back().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    if is_numeric { host.parse::<Ipv4Addr>().is_ok() } else { labels().all(|label| is_word(label, "-_")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_bucket_with_a_prefix_or_a_directory() {
        let s3 = |bucket: &str, prefix: &str| BucketKind::S3 { bucket: bucket.into(), prefix: prefix.into() };
        for (text, place) in [
            ("s3://b", s3("b", "")),
            ("s3://b/", s3("b", "")),
            ("s3://my.b-1/env=a/q_1/", s3("my.b-1", "env=a/q_1/")),
            ("file:///mnt/a b/c%20d/", BucketKind::Directory("/mnt/a b/c d".into())),
        ] {
            assert_eq!(Location::parse(text).map(|location| location.place), Some(place), "{text}");
        }
    }

    #[test]
    fn a_location_that_could_be_misread_is_refused() {
        let s3 = ["", "/p", "..", "k:s@b", "b:9000/p", "b//p", "b/../p", "b/p?x=1", "b/a b", "b/p\r", "b/é"];
        let file = ["", "/", "dir", "./dir", "host/dir", "/dir?x", "/dir ", "/dir\r", "/a%00", "/a%ff"];
        let others = ["bucket", "/dir", "gs://b", "https://b", "\"s3://b\""].map(String::from);
        let urls = s3.map(|rest| format!("s3://{rest}")).into_iter().chain(file.map(|rest| format!("file://{rest}")));
        for text in urls.chain(others) {
            assert_eq!(Location::parse(&text), None, "{text}");
        }
    }

    #[test]
    fn an_endpoint_is_a_host_with_a_scheme_and_has_no_secret() {
        for text in ["https://s3.example", "http://10.0.0.1:9000", "http://[::1]", "http://[::1]:1", "http://a./v1/s3"]
        {
            assert_eq!(Endpoint::parse(&format!("{text}/")).expect(text).to_string(), text);
        }
        for rest in ["", "k:s@h", "h:", "h:0", "h:+1", "h:65536", "h?k=s", "h/?k=s", "h h", "10.0.0.256", "::1", "a..b"]
        {
            assert_eq!(Endpoint::parse(&format!("http://{rest}")), None, "{rest}");
        }
        assert_eq!(Endpoint::parse("s3.example:9000"), None);
    }

    #[test]
    fn a_virtual_hosted_url_needs_a_host_with_a_name() {
        let of_bucket = |text| Endpoint::parse(text).unwrap().of_bucket(&Location::parse("s3://b/p").unwrap());
        assert_eq!(of_bucket("https://s3.example:9000/v1").unwrap().to_string(), "https://b.s3.example:9000/v1");
        assert_eq!([of_bucket("http://10.0.0.1"), of_bucket("http://[::1]:1")], [None, None]);
    }
}
