//! The command `queen token`, which signs a JWT with the broker's secret.

use std::{
    process::ExitCode,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_auth::{Identity, Roles, TenantClaim};
use queen_ids::TenantId;
use queen_operator::output;

use crate::{
    auth,
    boot::Exit,
    settings::{Settings, jwt::Jwt},
};

/// Sign a token (a JWT) with JWT_SECRET, and print it
///
/// It calls no broker, but needs the broker's JWT settings in its environment. A token cannot be revoked before it expires.
/// An API key of `queen user` can.
#[derive(clap::Args, Debug, PartialEq, Eq)]
pub struct Args {
    /// Who it is for: the claim sub
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: String,
    /// A role. May be repeated. Without one, only the rules of `queen acl` allow something
    #[arg(long = "role", value_name = "ROLE", value_parser = ["read-only", "write-only", "read-write", "admin"])]
    roles: Vec<String>,
    /// Bind it to this tenant
    #[arg(long, value_name = "UUID", value_parser = tenant)]
    tenant: Option<TenantId>,
    /// For how long it is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = ttl)]
    ttl: Duration,
}

fn tenant(text: &str) -> Result<TenantId, &'static str> {
    TenantId::parse(text.as_bytes()).ok_or("it takes a UUID")
}

fn ttl(text: &str) -> Result<Duration, &'static str> {
    let ttl = humantime::parse_duration(text).ok().filter(|ttl| ttl.as_secs() > 0);
    ttl.ok_or("it takes a time of at least a second, such as 12h")
}

/// Prints the token alone, also in a pipe.
pub fn run(settings: &Settings, args: &Args) -> ExitCode {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let identity = Identity {
        tenant: args.tenant.map_or(TenantClaim::Absent, TenantClaim::Is),
        expires_s: Some(now.saturating_add(args.ttl).as_secs()),
        ..Identity::unlisted(Some(&args.subject), Roles::from_names(args.roles.iter().map(String::as_str)))
    };
    let for_secret = Jwt { enabled: true, public_key: None, jwks_url: None, ..settings.jwt.clone() };
    let Some(token) = auth::verifier(&for_secret).ok().flatten().and_then(|verifier| verifier.sign(&identity)) else {
        output::note("set JWT_SECRET or JWT_SECRET_FILE to the broker's secret");
        return Exit::Configuration.into();
    };
    if args.roles.is_empty() {
        output::note("the token has no --role, so it can do only what rules allow, on a broker with QUEEN_USERS");
    }
    crate::boot::print(&format!("{token}\n")).into()
}
