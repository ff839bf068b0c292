//! Why a token is refused. Clients get these texts, and none of them quotes the token.

/// Why a token is refused: 401 for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// No token came.
    #[error("Authentication required")]
    Missing,
    /// It is longer than [`TOKEN_BYTES_MAX`](crate::TOKEN_BYTES_MAX).
    #[error("Token is too long: it may have {} bytes", crate::TOKEN_BYTES_MAX)]
    TooLong,
    /// It does not have three parts, or its header does not name an algorithm or demands something unknown (`crit`).
    #[error("Bad token header: expected `Authorization: Bearer` and a JWT")]
    Malformed,
    /// Its claims are not a JSON object, or a standard claim has the wrong type.
    #[error("Bad token body")]
    Claims,
    /// It is signed with an algorithm that no key is for.
    #[error("Invalid token signature: this broker has no key for its algorithm")]
    Algorithm,
    /// It names an unknown key, or none where there are several to choose from.
    #[error("Token is signed by an unknown key")]
    UnknownKey,
    /// The signature does not match the key.
    #[error("Invalid token signature")]
    Signature,
    /// It is no API key of any user, and not the operator's key.
    #[error("Unknown API key: it is mistyped, or was removed")]
    UnknownApiKey,
    /// It has expired.
    #[error("Token has expired")]
    Expired,
    /// It is not valid yet.
    #[error("Token is not valid yet")]
    NotYetValid,
    /// It has another issuer than configured, or none.
    #[error("Token is from another issuer than JWT_ISSUER")]
    Issuer,
    /// It has another audience than configured, or none.
    #[error("Token is for another audience than JWT_AUDIENCE")]
    Audience,
}
