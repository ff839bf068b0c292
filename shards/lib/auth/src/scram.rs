//! The server's side of a login by SCRAM (RFC 5802), without channel binding. It costs a few hashes: only the client runs
//! PBKDF2.
//!
//! Nothing tells a client whether a user exists. An unknown one gets a made-up salt, and fails like a wrong password.

use base64::{Engine, prelude::BASE64_STANDARD};
use hmac::Mac;
use queen_ids::TenantId;

use crate::hash::{HmacSha256, is_same, keyed};
use crate::{Identity, SCRAM_ITERATIONS, ScramCredential, ScramMechanism, Secret, Table, Users, split_login};

/// The longest message of a client.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The length of a made-up salt, which is that of a password that was set over HTTP.
const SALT_BYTES: usize = 24;

/// Why a login fails. No text quotes the client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message is too long.
    #[error("a SCRAM message may have {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
    /// The first message lacks a part.
    #[error("the first SCRAM message must be UTF-8 of the form n,,n=USER,r=NONCE, with , and = in USER as =2C and =3D")]
    FirstMessage,
    /// The second message lacks a part.
    #[error("the second SCRAM message must be of the form c=HEADER,r=NONCE,p=PROOF, with the header of the first")]
    FinalMessage,
    /// The client demands channel binding.
    #[error("SCRAM with channel binding is not supported")]
    ChannelBinding,
    /// The client wants to act as somebody else.
    #[error("the authorization id must be empty or equal to the user name")]
    AuthorizationId,
    /// The client shows a delegation token.
    #[error("delegation tokens are not supported")]
    DelegationToken,
    /// The second message belongs to another exchange.
    #[error("the nonce is not that of this exchange")]
    Nonce,
    /// The password is wrong, or the user has none for this mechanism, or there is no such user.
    #[error("wrong user name or password")]
    Credentials,
}

/// The secret from which the salts of unknown users are made. Real salts are the same on every broker and after every
/// restart, so these should be too.
#[derive(Clone, Debug)]
pub struct SaltSeed {
    key: HmacSha256,
    /// Whether it only lasts as long as this process.
    is_random: bool,
}

impl SaltSeed {
    /// Derives it from the operator's key. Without one it is random.
    #[must_use]
    pub fn new(operator_key: Option<&Secret>, random: [u8; 32]) -> Self {
        let secret = operator_key.map_or(&random[..], |key| key.reveal().trim_ascii());
        Self { key: keyed(secret), is_random: operator_key.is_none() }
    }

    /// Replaces a random one with the id of the oldest API key of an operator, if there is one. That is random too, and only
    /// known to those who may list the users anyway. This reads all users of the default tenant.
    #[must_use]
    pub fn or_of_table(&self, table: &Table) -> Self {
        let users =
            table.tenant(TenantId::DEFAULT).filter(|_| self.is_random).into_iter().flat_map(|part| part.users());
        let operators = users.filter(|user| user.is_operator(TenantId::DEFAULT));
        let oldest =
            operators.flat_map(|user| user.keys.iter().map(|key| (key.created_s, user.id, key.id.to_string()))).min();
        oldest.map_or_else(|| self.clone(), |(.., id)| Self { key: keyed(id.as_bytes()), is_random: false })
    }

    /// A credential that no password matches.
    fn made_up(&self, mechanism: ScramMechanism, tenant: TenantId, name: &str) -> ScramCredential {
        let salt = self
            .key
            .clone()
            .chain_update([mechanism.name().as_bytes(), &tenant.0, name.as_bytes()].concat())
            .finalize();
        let (salt, no_key) = (salt.into_bytes()[..SALT_BYTES].into(), vec![0; mechanism.digest_bytes()]);
        ScramCredential {
            mechanism,
            iterations: *SCRAM_ITERATIONS.start(),
            salt,
            stored_key: no_key.clone(),
            server_key: no_key,
        }
    }
}

/// A login between the client's two messages.
pub struct ScramExchange {
    tenant: TenantId,
    name: String,
    credential: ScramCredential,
    /// The start of the first message in Base64, which the second one repeats.
    header: String,
    client_nonce: String,
    /// The client's nonce with the server's behind it.
    nonce: String,
    /// The first two messages, as both sides sign them.
    transcript: String,
}

/// A login that has succeeded.
pub struct ScramLogin {
    /// Who has logged in.
    pub identity: Identity,
    /// The server's last message, which proves that it has the user's credential.
    pub answer: String,
}

impl ScramExchange {
    /// Takes the client's first message, and returns the answer to it. `random` becomes the server's nonce.
    ///
    /// # Errors
    /// The message is not valid. Whether the user exists plays no part.
    pub fn start(
        mechanism: ScramMechanism,
        message: &[u8],
        table: &Table,
        seed: &SaltSeed,
        random: [u8; 24],
    ) -> Result<(Self, String), ScramError> {
        let message = text_of(message, ScramError::FirstMessage)?;
        let FirstMessage { bare, login, nonce: client_nonce } = FirstMessage::parse(message)?;
        let (tenant, name) = split_login(&login);
        // Made for known users too, so that the answer takes as long.
        let made_up = seed.made_up(mechanism, tenant, name);
        let credential = table.user(tenant, name).and_then(|user| user.scram(mechanism)).cloned().unwrap_or(made_up);
        let nonce = format!("{client_nonce}{}", BASE64_STANDARD.encode(random));
        let answer = format!("r={nonce},s={},i={}", BASE64_STANDARD.encode(&credential.salt), credential.iterations);
        let exchange = Self {
            tenant,
            name: name.to_owned(),
            credential,
            header: BASE64_STANDARD.encode(&message[..message.len() - bare.len()]),
            client_nonce: client_nonce.to_owned(),
            nonce,
            transcript: format!("{bare},{answer}"),
        };
        Ok((exchange, answer))
    }

    /// Takes the client's second message. `table` is the latest: the password may have changed since the first.
    ///
    /// # Errors
    /// The message is not valid, or its proof is wrong.
    pub fn finish(self, message: &[u8], table: &Table) -> Result<ScramLogin, ScramError> {
        let malformed = ScramError::FinalMessage;
        let (unsigned, proof) = text_of(message, malformed)?.rsplit_once(",p=").ok_or(malformed)?;
        let proof = BASE64_STANDARD.decode(proof).map_err(|_| malformed)?;
        let mut parts = unsigned.split(',');
        // Some clients always send the header `n,,`. Kafka does not look at it.
        attribute(&mut parts, "c=").filter(|header| [&*self.header, "biws"].contains(header)).ok_or(malformed)?;
        let nonce = attribute(&mut parts, "r=").ok_or(malformed)?;
        // librdkafka before 2.6.1 puts its own nonce in front once more.
        if nonce != self.nonce && nonce.strip_prefix(&self.client_nonce) != Some(&self.nonce) {
            return Err(ScramError::Nonce);
        }
        let ScramCredential { mechanism, stored_key, server_key, .. } = &self.credential;
        let signed = format!("{},{unsigned}", self.transcript);
        queen_coop::spend_hashed(2 * signed.len());
        let sign = |key: &[u8]| mechanism.hmac(key, signed.as_bytes());
        let client_key = Vec::from_iter(proof.iter().zip(sign(stored_key)).map(|(one, other)| one ^ other));
        if proof.len() != stored_key.len() || !is_same(&mechanism.digest(&client_key), stored_key) {
            return Err(ScramError::Credentials);
        }
        let user = table.user(self.tenant, &self.name).filter(|user| user.scram(*mechanism) == Some(&self.credential));
        Ok(ScramLogin {
            identity: Users::of_password(self.tenant, user.ok_or(ScramError::Credentials)?, *mechanism),
            answer: format!("v={}", BASE64_STANDARD.encode(sign(server_key))),
        })
    }
}

struct FirstMessage<'m> {
    /// All behind the header.
    bare: &'m str,
    login: String,
    nonce: &'m str,
}

impl<'m> FirstMessage<'m> {
    fn parse(message: &'m str) -> Result<Self, ScramError> {
        let malformed = ScramError::FirstMessage;
        let (binding, rest) = message.split_once(',').ok_or(malformed)?;
        let (acting_as, bare) = rest.split_once(',').ok_or(malformed)?;
        if !matches!(binding, "n" | "y") {
            return Err(if binding.starts_with("p=") { ScramError::ChannelBinding } else { malformed });
        }
        let mut parts = bare.split(',');
        let name = attribute(&mut parts, "n=").ok_or(malformed)?;
        let is_printable = |nonce: &&str| nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let nonce = attribute(&mut parts, "r=").filter(is_printable).ok_or(malformed)?;
        if !acting_as.is_empty() && acting_as.strip_prefix("a=") != Some(name) {
            return Err(ScramError::AuthorizationId);
        }
        if parts.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(ScramError::DelegationToken);
        }
        Ok(Self { bare, login: unescaped(name).ok_or(malformed)?, nonce })
    }
}

fn text_of(message: &[u8], malformed: ScramError) -> Result<&str, ScramError> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(ScramError::TooLong);
    }
    queen_coop::spend_hashed(message.len());
    str::from_utf8(message).map_err(|_| malformed)
}

/// The value of the next part, if it has this name and is not empty.
fn attribute<'m>(parts: &mut impl Iterator<Item = &'m str>, name: &str) -> Option<&'m str> {
    parts.next()?.strip_prefix(name).filter(|value| !value.is_empty())
}

/// `None` if the name has a `=` that begins no escape.
fn unescaped(name: &str) -> Option<String> {
    let mut pieces = name.split('=');
    let first = pieces.next()?.to_owned();
    pieces.try_fold(first, |name, piece| match piece.split_at_checked(2)? {
        ("2C", rest) => Some(name + "," + rest),
        ("3D", rest) => Some(name + "=" + rest),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApiKey, Change, Roles, User};

    fn table_of(users: impl IntoIterator<Item = User>) -> Table {
        let mut table = Table::default();
        table.apply(TenantId::DEFAULT, 1, &Vec::from_iter(users.into_iter().map(Change::User)));
        table
    }

    /// The exchange of RFC 7677, section 3, after its first two messages.
    fn example() -> (ScramExchange, Table) {
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let scram = vec![ScramCredential::of_password(ScramMechanism::Sha256, &salt, "pencil")];
        let table = table_of([User { name: "user".into(), scram, ..User::default() }]);
        let (first, seed) = (b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO", SaltSeed::new(None, [0; 32]));
        let (mut exchange, _) = ScramExchange::start(ScramMechanism::Sha256, first, &table, &seed, [0; 24]).unwrap();
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        exchange.transcript = exchange.transcript.replace(&exchange.nonce, nonce);
        (ScramExchange { nonce: nonce.into(), ..exchange }, table)
    }

    const FINAL: &[u8] =
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    #[test]
    fn the_example_of_the_standard_gets_its_answer() {
        let (exchange, table) = example();
        let login = exchange.finish(FINAL, &table).unwrap();
        assert_eq!(login.answer, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(login.identity.subject.as_deref(), Some("user"));
    }

    #[test]
    fn a_password_that_is_removed_during_the_exchange_no_longer_counts() {
        let table = table_of([User { name: "user".into(), ..User::default() }]);
        assert_eq!(example().0.finish(FINAL, &table).err(), Some(ScramError::Credentials));
    }

    #[test]
    fn made_up_salts_agree_between_processes_that_share_a_secret() {
        let keys = vec![ApiKey::new(TenantId::DEFAULT, [7; 40], 1, None).0];
        let with_role =
            |role| table_of([User { roles: Roles::from_names([role]), keys: keys.clone(), ..User::default() }]);
        let agree = |key: Option<&Secret>, table: &Table| {
            let seeds = [1, 2].map(|byte| SaltSeed::new(key, [byte; 32]).or_of_table(table));
            let [one, other] = seeds.map(|seed| seed.made_up(ScramMechanism::Sha256, TenantId::DEFAULT, "nobody").salt);
            one == other
        };
        assert!(agree(Some(&Secret::new("a key")), &Table::default()) && agree(None, &with_role("admin")));
        assert!(!agree(None, &with_role("read-only")), "the holder of that key could compute them");
    }
}
