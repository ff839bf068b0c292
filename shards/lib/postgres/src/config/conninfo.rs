//! Splits a connection string into its parameters. It is a URL or a list of `name=value`, as libpq takes them.
//!
//! Any part of a wrong string may be a part of the password. So an error never quotes a value, and a name only where it
//! cannot be the rest of a password.

use percent_encoding::percent_decode_str;

/// The parameters of libpq 18, those that are announced for 19, and `keepalives_retries` of tokio-postgres.
const NAMES: &[&str] = &[
    "application_name",
    "channel_binding",
    "client_encoding",
    "connect_timeout",
    "dbname",
    "fallback_application_name",
    "gssdelegation",
    "gssencmode",
    "gsslib",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "krbsrvname",
    "load_balance_hosts",
    "max_protocol_version",
    "min_protocol_version",
    "oauth_ca_file",
    "oauth_client_id",
    "oauth_client_secret",
    "oauth_issuer",
    "oauth_scope",
    "options",
    "passfile",
    "password",
    "port",
    "replication",
    "require_auth",
    "requirepeer",
    "requiressl",
    "scram_client_key",
    "scram_server_key",
    "service",
    "servicefile",
    "ssl",
    "ssl_max_protocol_version",
    "ssl_min_protocol_version",
    "sslcert",
    "sslcertmode",
    "sslcompression",
    "sslcrl",
    "sslcrldir",
    "sslkey",
    "sslkeylogfile",
    "sslmode",
    "sslnegotiation",
    "sslpassword",
    "sslrootcert",
    "sslsni",
    "target_session_attrs",
    "tcp_user_timeout",
    "user",
];

/// Those whose values are secret.
const SECRETS: [&str; 5] = ["password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key"];

/// A parameter's name and its decoded value.
pub(crate) type Parameter = (&'static str, Vec<u8>);

/// Why a connection string cannot be split. Each message follows "must be".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// It has neither form.
    #[error(
        "a PostgreSQL URL such as postgres://user:password@host:5432/database, or a list such as host=db port=5432"
    )]
    Unreadable,
    /// It is unclear where the password ends.
    #[error("a PostgreSQL URL with %40 in place of each @, except the one before the host")]
    AmbiguousAt,
    /// A value lacks its closing quote.
    #[error("a connection string with a closing quote after the value of {0}")]
    OpenQuote(&'static str),
    /// libpq has no such parameter.
    #[error("a connection string without {0}, which is no parameter of PostgreSQL")]
    Unknown(String),
    /// An unknown parameter may be the rest of a secret.
    #[error(
        "a connection string with only parameters of PostgreSQL after {0}; \
         in a value, write & as %26 in a URL, and put spaces in single quotes in a list"
    )]
    UnknownAfterSecret(&'static str),
}

/// The parameters in their order. A later one overrides an earlier one of the same name.
pub(crate) fn parse(text: &str) -> Result<Vec<Parameter>, SyntaxError> {
    match ["postgres://", "postgresql://"].iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(rest) => url(rest),
        None => list(text),
    }
}

/// What follows the scheme: `user:password@host:port,host:port/dbname?name=value&name=value`. Each part is optional.
fn url(text: &str) -> Result<Vec<Parameter>, SyntaxError> {
    let decoded = |part: &str| percent_decode_str(part).collect::<Vec<u8>>();
    let mut found = Vec::new();
    let (login, rest) = split_login(text)?;
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = place.split_once('/').unwrap_or((place, ""));
    let servers: Vec<_> = servers.split(',').map(split_port).collect::<Result<_, _>>()?;
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
    let mut pairs = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').map_or((pair, None), |(name, value)| (name, Some(value)));
        let name = String::from_utf8_lossy(&decoded(name)).into_owned();
        let name = known(&name).ok_or_else(|| unknown(&name, &pairs, !query.contains('@')))?;
        pairs.push((name, decoded(value.ok_or(SyntaxError::Unreadable)?)));
    }
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    for (name, value) in
        [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", database)]
    {
        if !value.is_empty() && pairs.iter().all(|(other, _)| *other != name) {
            found.push((name, decoded(value)));
        }
    }
    found.extend(pairs);
    Ok(found)
}

/// Splits `user:password` off at the last `@` before the parameters. People leave `@`, `/` and `?` in passwords
/// unescaped, and `@` in the values of parameters.
fn split_login(text: &str) -> Result<(&str, &str), SyntaxError> {
    let are_parameters = |query: &str| {
        let mut names = query.split('&').map(|pair| pair.split_once('=').map_or("", |(name, _)| name));
        names.clone().next().is_some_and(is_word) && names.any(|name| known(name).is_some())
    };
    let end = text.rmatch_indices('?').map(|(at, _)| at).find(|at| are_parameters(&text[at + 1..]));
    let Some((login, server)) = text[..end.unwrap_or(text.len())].rsplit_once('@') else { return Ok(("", text)) };
    let user = login.split(':').next().unwrap_or_default();
    if user.contains('/') && !login.contains(':') && !login.contains('?') {
        // The `@` is in the name of the database.
        return Ok(("", text));
    }
    // Read another way, the `@` is in the name of the database or in a parameter.
    let follows = |first: char, then: &[char]| login.split_once(first).is_some_and(|(_, rest)| rest.contains(then));
    if user.contains(['/', '?']) || !server.contains('/') && (follows('@', &['/', '?']) || follows('?', &['='])) {
        return Err(SyntaxError::AmbiguousAt);
    }
    Ok((login, &text[login.len() + 1..]))
}

/// Splits `host:port` or `[address]:port`. Without a port, that is empty.
fn split_port(server: &str) -> Result<(&str, &str), SyntaxError> {
    let Some(bracketed) = server.strip_prefix('[') else { return Ok(server.split_once(':').unwrap_or((server, ""))) };
    match bracketed.split_once(']') {
        Some((host, "")) => Ok((host, "")),
        Some((host, rest)) => Ok((host, rest.strip_prefix(':').ok_or(SyntaxError::Unreadable)?)),
        None => Err(SyntaxError::Unreadable),
    }
}

/// `name=value name = 'a value'`. A backslash takes the next character as it is.
fn list(text: &str) -> Result<Vec<Parameter>, SyntaxError> {
    let mut found = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let (name, after) =
            rest.split_at(rest.find(|c: char| c == '=' || c.is_ascii_whitespace()).unwrap_or(rest.len()));
        // A text with one word and one `=` may be a password in base64.
        let name = known(name).ok_or_else(|| unknown(name, &found, !found.is_empty() || after.contains(" host=")))?;
        let value = after.trim_ascii_start().strip_prefix('=').ok_or(SyntaxError::Unreadable)?.trim_ascii_start();
        let is_quoted = value.starts_with('\'');
        let mut characters = value[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match characters.next() {
                None if is_quoted => return Err(SyntaxError::OpenQuote(name)),
                None => break,
                Some('\'') if is_quoted => break,
                Some(space) if space.is_ascii_whitespace() && !is_quoted => break,
                Some('\\') => value.extend(characters.next()),
                Some(other) => value.push(other),
            }
        }
        found.push((name, value.into_bytes()));
        rest = characters.as_str().trim_ascii_start();
    }
    Ok(found)
}

fn known(name: &str) -> Option<&'static str> {
    NAMES.iter().copied().find(|known| *known == name)
}

fn is_word(name: &str) -> bool {
    (1..=40).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

/// The error for an unknown name that follows the parameters `before`.
fn unknown(name: &str, before: &[Parameter], may_be_shown: bool) -> SyntaxError {
    match before.iter().find(|(name, _)| SECRETS.contains(name)) {
        Some((secret, _)) => SyntaxError::UnknownAfterSecret(secret),
        None if may_be_shown && is_word(name) => SyntaxError::Unknown(name.to_owned()),
        None => SyntaxError::Unreadable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> String {
        let pairs = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        let pairs = pairs.iter().map(|(name, value)| format!("{name}={}", String::from_utf8_lossy(value)));
        pairs.collect::<Vec<_>>().join("|")
    }

    #[test]
    fn a_url_has_lists_of_hosts_and_ports_which_parameters_override() {
        assert_eq!(parsed("postgresql://a:1,[::1],b:2/d%20b"), "host=a,::1,b|port=1,,2|dbname=d b");
        assert_eq!(parsed("postgres://h:1/d?port=2&host=/run/pg&"), "dbname=d|port=2|host=/run/pg");
        assert_eq!(parsed("postgres://h?options=-c%20a%3Db"), "host=h|options=-c a=b");
    }

    #[test]
    fn a_password_ends_at_the_last_at_sign() {
        for password in ["p@ssword", "@", "a@b@c", "a/b", "a?b", "a#b", "a:b", "a@b/c", "a?b=c", "a@b?c&d", "100%"] {
            for (query, parameter) in [("", ""), ("?application_name=x@y", "|application_name=x@y")] {
                let expected = format!("user=app|password={password}|host=h|dbname=d{parameter}");
                assert_eq!(parsed(&format!("postgres://app:{password}@h/d{query}")), expected);
            }
        }
        assert_eq!(parsed("postgres://app@cloud:p@h"), "user=app@cloud|password=p|host=h");
        assert_eq!(parsed("postgres://h:1/d?user=app@cloud"), "host=h|port=1|dbname=d|user=app@cloud");
        assert_eq!(parsed("postgres://h/d@b"), "host=h|dbname=d@b");
        assert_eq!(parse("postgres://app:p@ss/word@h"), Err(SyntaxError::AmbiguousAt));
    }

    #[test]
    fn a_list_has_quotes_escapes_and_spaces() {
        assert_eq!(
            parsed(" host = h\tpassword='a \\'b' user=c\\ d dbname='' "),
            "host=h|password=a 'b|user=c d|dbname="
        );
        assert_eq!(parse("host=h password='a"), Err(SyntaxError::OpenQuote("password")));
    }

    #[test]
    fn an_unknown_parameter_is_named_unless_it_may_belong_to_a_password() {
        for text in ["postgres://u:p@h/d?schema=x", "postgres://h?port=1&schema", "host=h schema=x", "schema=x host=h"]
        {
            assert_eq!(parse(text), Err(SyntaxError::Unknown("schema".into())), "{text}");
        }
        for text in ["postgres://h/d?password=a&b=c", "host=h password=a b"] {
            assert_eq!(parse(text), Err(SyntaxError::UnknownAfterSecret("password")), "{text}");
        }
    }
}
