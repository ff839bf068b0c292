//! The SASL mechanisms. With two of them a client hands over a token; with SCRAM it proves a stored user's password.

use std::borrow::Cow;

use queen_auth::ScramMechanism;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// RFC 4616. The password is the token, and the user name is only a label.
    Plain,
    /// RFC 7628. Clients get the token from their own source, and renew it.
    OAuthBearer,
    /// RFC 5802. Its messages go to a [`ScramExchange`](queen_auth::ScramExchange).
    Scram(ScramMechanism),
}

/// What a client has sent to authenticate. It has no `Debug`, so that the token cannot reach a log.
pub struct Credentials<'a> {
    /// The name that the client goes by. It may be empty. Bytes that are not UTF-8 have become U+FFFD.
    pub user: Cow<'a, str>,
    /// The token.
    pub token: &'a str,
}

impl Mechanism {
    const ALL: [Self; 4] =
        [Self::Plain, Self::OAuthBearer, Self::Scram(ScramMechanism::Sha256), Self::Scram(ScramMechanism::Sha512)];

    /// Its registered name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Scram(mechanism) => mechanism.name(),
        }
    }

    /// The mechanism with this name, in any letter case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
    }

    /// What to send a client whose token is refused. It has to confirm that before it is told why.
    #[must_use]
    pub fn refusal_challenge(self) -> Option<&'static [u8]> {
        (self == Self::OAuthBearer).then_some(br#"{"status":"invalid_token"}"#)
    }

    /// Reads the token in a client's first message.
    ///
    /// # Errors
    /// What is wrong with it. The text never quotes the message.
    pub fn credentials(self, message: &[u8]) -> Result<Credentials<'_>, &'static str> {
        let text = |bytes| str::from_utf8(bytes).map_err(|_| "the SASL message is not UTF-8");
        match self {
            Self::Plain => match message.splitn(4, |byte| *byte == 0).collect::<Vec<_>>()[..] {
                [acting_as, user, token] if acting_as.is_empty() || acting_as == user => {
                    Ok(Credentials { user: String::from_utf8_lossy(user), token: text(token)? })
                }
                [_, _, _] => Err("the authorization id must be empty or equal to the user name"),
                _ => Err("PLAIN needs an authorization id, a user name and a password, separated by NUL"),
            },
            Self::OAuthBearer => {
                let text = text(message)?;
                let value = text.split('\x01').skip(1).find_map(|pair| pair.strip_prefix("auth=")?.split_once(' '));
                let bearer =
                    value.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer") && text.starts_with("n,"));
                bearer
                    .map(|(_, token)| Credentials { user: "".into(), token })
                    .ok_or("OAUTHBEARER needs a GS2 header and auth=Bearer with a token")
            }
            Self::Scram(_) => Err("SCRAM has no token"),
        }
    }
}
