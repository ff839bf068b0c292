//! How Kafka's driver logs in with a token.

use std::time::{Duration, Instant};

use queen_wire::kafka::{ErrorCode, sasl_authenticate};

use crate::access::{Credentials, Mechanism, Token};

/// A connection that is closed this near to the end of its session was closed for that.
const EXPIRY_MARGIN: Duration = Duration::from_millis(100);

/// The login of one connection.
pub(super) struct Login {
    token: Token,
    mechanism: Mechanism,
    began: Instant,
    /// How long the session lasts from then on, if the broker has said so.
    lifetime: Option<Duration>,
}

impl Login {
    /// `None` without a token.
    pub(super) fn with(credentials: &Credentials) -> Option<Self> {
        let token = credentials.token.clone()?;
        Some(Self { token, mechanism: credentials.mechanism, began: Instant::now(), lifetime: None })
    }

    /// Begins anew. Returns the name of the mechanism, and its only message.
    pub(super) fn begin(&mut self) -> (&'static str, String) {
        (self.began, self.lifetime) = (Instant::now(), None);
        let token = self.token.reveal();
        match self.mechanism {
            Mechanism::Plain => ("PLAIN", format!("\0loadgen\0{token}")),
            Mechanism::OauthBearer => ("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01")),
        }
    }

    /// Takes the broker's answer. If the token is refused, it returns the code that HTTP has for that.
    pub(super) fn conclude(&mut self, response: &sasl_authenticate::Response<'_>) -> Option<&'static str> {
        let lifetime_ms = u64::try_from(response.session_lifetime_ms).ok().filter(|&lifetime_ms| lifetime_ms > 0);
        self.lifetime = lifetime_ms.map(Duration::from_millis);
        // OAUTHBEARER refuses with a challenge.
        let is_refused =
            response.error_code == ErrorCode::SASL_AUTHENTICATION_FAILED || !response.auth_bytes.is_empty();
        let has_expired = response.error_message.as_ref().is_some_and(|message| message.contains("expired"));
        is_refused.then_some(if has_expired { "token_expired" } else { "invalid_token" })
    }

    /// Whether the session is over. It ends with the token.
    pub(super) fn has_expired(&self) -> bool {
        self.lifetime.is_some_and(|lifetime| self.began.elapsed() + EXPIRY_MARGIN >= lifetime)
    }
}
