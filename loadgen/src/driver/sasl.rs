//! How Kafka's driver logs in, with a token or a password.

use std::time::{Duration, Instant};

use queen_wire::kafka::{ErrorCode, sasl_authenticate};

use super::{
    LOGIN_REFUSED, ProtocolError, nonce,
    scram::{Proof, Scram},
};
use crate::access::{Credentials, Mechanism, Secret};

/// A connection that is closed this near to the end of its session was closed for that.
const EXPIRY_MARGIN: Duration = Duration::from_millis(100);

/// The login of one connection.
pub(super) struct Login {
    user: String,
    secret: Secret,
    is_token: bool,
    mechanism: Mechanism,
    /// Set until the broker has sent its challenge.
    scram: Option<Scram>,
    /// The last message of a broker that accepts the login.
    expected: String,
    began: Instant,
    /// How long the session lasts from then on, if the broker has said so.
    lifetime: Option<Duration>,
}

/// What follows from a message of the broker.
pub(super) enum Step {
    Send(String),
    Accepted,
    /// For a token, with the code that HTTP has for that.
    Refused(&'static str),
}

impl Login {
    /// `None` without a token or a password.
    pub(super) fn with(credentials: &Credentials) -> Option<Self> {
        Some(Self {
            user: credentials.user.clone().unwrap_or_else(|| "loadgen".into()),
            secret: credentials.password.clone().or_else(|| credentials.token.clone())?,
            is_token: credentials.password.is_none(),
            mechanism: *credentials.mechanisms.first()?,
            scram: None,
            expected: String::new(),
            began: Instant::now(),
            lifetime: None,
        })
    }

    /// Returns the name of the mechanism, and its first message.
    pub(super) fn begin(&mut self) -> (&'static str, String) {
        let (user, secret) = (&self.user, self.secret.reveal());
        let name = match self.mechanism {
            Mechanism::Plain => return ("PLAIN", format!("\0{user}\0{secret}")),
            Mechanism::OauthBearer => return ("OAUTHBEARER", format!("n,,\x01auth=Bearer {secret}\x01\x01")),
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
        };
        let (scram, message) = Scram::begin(self.mechanism, user, nonce());
        self.scram = Some(scram);
        (name, message)
    }

    /// Takes the broker's answer.
    pub(super) fn advance(&mut self, response: &sasl_authenticate::Response<'_>) -> Result<Step, ProtocolError> {
        let lifetime_ms = u64::try_from(response.session_lifetime_ms).ok().filter(|&lifetime_ms| lifetime_ms > 0);
        self.lifetime = lifetime_ms.map(Duration::from_millis);
        if response.error_code == ErrorCode::NONE {
            if let Some(scram) = self.scram.take() {
                let Proof { message, expected } =
                    scram.prove(&response.auth_bytes, self.secret.reveal()).ok_or(ProtocolError)?;
                self.expected = expected;
                return Ok(Step::Send(message));
            }
            // OAUTHBEARER refuses with a challenge.
            if *response.auth_bytes == *self.expected.as_bytes() {
                return Ok(Step::Accepted);
            }
        }
        Ok(Step::Refused(match &response.error_message {
            _ if !self.is_token => LOGIN_REFUSED,
            Some(message) if message.contains("expired") => "token_expired",
            _ => "invalid_token",
        }))
    }

    /// Whether the session has ended with its token.
    pub(super) fn has_expired(&self) -> bool {
        self.is_token && self.lifetime.is_some_and(|lifetime| self.began.elapsed() + EXPIRY_MARGIN >= lifetime)
    }
}
