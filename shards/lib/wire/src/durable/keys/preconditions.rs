//! The conditional headers of a request for one key (RFC 9110, section 13). A key's entity tag is its version in quotes.

/// What the conditional headers of a request ask for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// `If-Match`: the key has to match.
    pub if_match: Option<Tags>,
    /// `If-None-Match`: the key must not match.
    pub if_none_match: Option<Tags>,
    /// Whether `If-None-Match` has something that is no entity tag.
    pub has_invalid_tag: bool,
    /// Whether there is an `If-Unmodified-Since` that counts, which it does without `If-Match`.
    pub has_date: bool,
}

/// The keys that a header matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tags {
    /// `*`: any key that exists.
    Any,
    /// Keys with one of these versions, none of which is 0. Tags that are no versions are left out.
    Versions(Vec<u64>),
}

impl Tags {
    /// Whether it matches a key with this version. 0 stands for a key that does not exist.
    #[must_use]
    pub fn matches(&self, version: u64) -> bool {
        match self {
            Self::Any => version != 0,
            Self::Versions(versions) => versions.contains(&version),
        }
    }

    /// Adds an element of a header's list.
    fn add(&mut self, tag: &[u8]) {
        let digits = unquoted(tag).unwrap_or(tag);
        let version = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with(['+', '0']));
        match self {
            _ if tag == b"*" => *self = Self::Any,
            Self::Versions(versions) => versions.extend(version.and_then(|digits| digits.parse::<u64>().ok())),
            Self::Any => {}
        }
    }
}

fn unquoted(tag: &[u8]) -> Option<&[u8]> {
    tag.strip_prefix(b"\"")?.strip_suffix(b"\"")
}

impl Preconditions {
    /// Reads the header lines that [`Request::conditions`](crate::http::Request::conditions) has. A version may lack its
    /// quotes. A weak tag never matches in `If-Match`.
    #[must_use]
    pub fn parse(lines: &[u8]) -> Self {
        let mut read = Self::default();
        for line in lines.split(|byte| *byte == b'\n') {
            let Some(colon) = memchr::memchr(b':', line) else { continue };
            let name = &line[..colon];
            let list = line[colon + 1..].split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
            if name.eq_ignore_ascii_case(b"if-match") {
                let tags = read.if_match.get_or_insert(Tags::Versions(Vec::new()));
                list.for_each(|tag| tags.add(tag));
            } else if name.eq_ignore_ascii_case(b"if-none-match") {
                let tags = read.if_none_match.get_or_insert(Tags::Versions(Vec::new()));
                for tag in list.map(|tag| tag.strip_prefix(b"W/").unwrap_or(tag)) {
                    let is_version = !tag.is_empty() && tag.iter().all(u8::is_ascii_digit);
                    read.has_invalid_tag |=
                        !(tag == b"*" || is_version || unquoted(tag).is_some_and(|tag| tag != b"*"));
                    tags.add(tag);
                }
            } else if name.eq_ignore_ascii_case(b"if-unmodified-since") {
                read.has_date = true;
            }
        }
        read.has_date &= read.if_match.is_none();
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_a_header_are_one_list() {
        let read = Preconditions::parse(
            b"If-Match: \"7\", W/\"8\"\r\nhost: 1\r\nif-match: 9,\"0\",\"x\"\r\nIF-NONE-MATCH:W/\"8\"",
        );
        let [if_match, if_none_match] = [vec![7, 9], vec![8]].map(|versions| Some(Tags::Versions(versions)));
        assert_eq!(read, Preconditions { if_match, if_none_match, ..Preconditions::default() });
    }

    #[test]
    fn what_is_no_tag_is_noted() {
        for (value, is_invalid) in
            [("*", false), ("\"x\"", false), ("7", false), ("\"*\"", true), ("x", true), ("", true)]
        {
            let read = Preconditions::parse(format!("if-none-match: {value}").as_bytes());
            assert_eq!(read.has_invalid_tag, is_invalid, "{value}");
        }
    }
}
