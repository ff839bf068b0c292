//! `queen user`: stored users, their credentials and their client quotas.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::{
    Context,
    client::{Request, escaped},
    error::{Error, Result},
    not_empty,
    output::{
        Listing,
        cells::{self, plain},
        confirm, counted, note, safe,
    },
    typed,
};

const USERS: &str = "/api/v1/access/users";
const QUOTAS: &str = "/api/v1/access/quotas";

const ROLES: [&str; 5] = ["read-only", "write-only", "read-write", "admin", NONE];

/// The value of an option that removes what it sets.
const NONE: &str = "none";

/// More than the longest password that a broker takes.
const PASSWORD_BYTES_MAX: u64 = 4096;

/// Add and remove users, with their API keys, passwords and quotas
///
/// The broker needs QUEEN_USERS=true. A new user may do nothing: `queen acl` gives it rights.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Add a user, and show its API key, once
    #[command(alias = "create")]
    Add {
        /// Its name
        #[arg(value_parser = user_name)]
        name: String,
        #[command(flatten)]
        fields: Fields,
        /// Make an API key even though it gets a password or a subject
        #[arg(long)]
        api_key: bool,
        /// Let the API key expire after this time, such as 90d
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<u64>,
    },
    /// List the users
    #[command(alias = "list")]
    Ls,
    /// Show a user, with the ids of its API keys
    Show {
        /// The user
        #[arg(value_parser = user_name)]
        name: String,
    },
    /// Replace a user's roles, password or subjects. The rest stays
    Set {
        /// The user
        #[arg(value_parser = user_name)]
        name: String,
        #[command(flatten)]
        fields: Fields,
        /// Remove its password, which closes the connections that used it
        #[arg(long, conflicts_with_all = ["new_password", "password_file"])]
        no_password: bool,
    },
    /// Remove a user, and cut off its clients. Its rules stay
    #[command(aliases = ["remove", "delete"])]
    Rm {
        /// The user
        #[arg(value_parser = user_name)]
        name: String,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Give a user another API key, to replace one without downtime
    AddKey {
        /// The user
        #[arg(value_parser = user_name)]
        name: String,
        /// Let it expire after this time, such as 90d
        #[arg(long, value_name = "TIME", value_parser = ttl)]
        ttl: Option<u64>,
    },
    /// Remove an API key, and cut off its clients
    RmKey {
        /// The user
        #[arg(value_parser = user_name)]
        name: String,
        /// The key's id, as `queen user show` has it
        #[arg(value_parser = not_empty)]
        id: String,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Limit a user's bytes per second at each broker, or list all quotas
    Quota {
        /// The user, or * for each user without that rate in a quota of its own
        #[arg(value_parser = user_name, requires = "rates")]
        name: Option<String>,
        #[command(flatten)]
        rates: Rates,
    },
}

/// What both `add` and `set` take.
#[derive(Debug, clap::Args)]
pub(crate) struct Fields {
    /// A role, which allows much without any rule. May be repeated
    #[arg(long = "role", value_name = "ROLE", value_parser = ROLES)]
    roles: Vec<String>,
    /// Make a random password for Kafka's SCRAM, and show it once
    #[arg(long, conflicts_with = "password_file")]
    new_password: bool,
    /// Take that password from a file, or from stdin with -
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The subject of a client certificate, as in CN=ann,O=shop, or none. May be repeated
    #[arg(long = "subject", value_name = "SUBJECT", value_parser = not_empty)]
    subjects: Vec<String>,
}

/// Each is a number, or null for no limit.
#[derive(Debug, clap::Args)]
#[group(id = "rates", requires = "name")]
pub(crate) struct Rates {
    /// What it may send, such as 10MiB, or none
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    produce: Option<Value>,
    /// What it may receive, or none
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    consume: Option<Value>,
}

/// Reads a user's name, which may be written as in a rule.
pub(crate) fn user_name(text: &str) -> std::result::Result<String, &'static str> {
    not_empty(text.strip_prefix("User:").unwrap_or(text))
}

/// Warns if a rule or a quota names nobody that is stored, or if it denies something to an operator.
pub(crate) fn warn_unless_it_applies(context: &Context, name: &str, is_deny: bool) {
    if name == "*" || name == "ANONYMOUS" {
        return;
    }
    let question = Request::get("/api/v1/access/why?operation=all&resourceType=cluster").with("user", Some(name));
    match context.client.call::<Value>(&question) {
        Ok(verdict) if verdict["userExists"] == false => {
            note(&format!("there is no user {name:?} yet; this also applies to tokens and certificates of that name"));
        }
        Ok(verdict) if is_deny && verdict["reason"] == "operator" => {
            note(&format!("{name:?} is an operator, whom no rule stops"));
        }
        _ => {}
    }
}

fn ttl(text: &str) -> std::result::Result<u64, &'static str> {
    let ttl_s = typed::duration(text).ok().as_ref().map(Duration::as_secs);
    ttl_s.filter(|ttl_s| *ttl_s > 0).ok_or("it takes a time of at least a second, such as 90d")
}

fn rate(text: &str) -> std::result::Result<Value, &'static str> {
    if text == NONE {
        return Ok(Value::Null);
    }
    let bytes = queen_input::number(text, queen_input::Unit::Bytes).ok().map(|reading| typed::told(text, reading));
    bytes.filter(|bytes| *bytes > 0).map(Value::from).ok_or("it takes a size such as 10MiB, or none")
}

impl Fields {
    /// The members of a request, and the password if it was made here.
    fn members(self) -> Result<(Value, Option<String>)> {
        let mut members = json!({});
        for (member, values) in [("roles", self.roles), ("subjects", self.subjects)] {
            if values.len() > 1 && values.iter().any(|value| value == NONE) {
                return Err(Error::Usage(format!("{NONE} stands for no {member}, so it cannot go with others")));
            }
            if !values.is_empty() {
                members[member] = values.into_iter().filter(|value| value != NONE).collect();
            }
        }
        let made = self.new_password.then(random_password).transpose()?;
        if let Some(password) = self.password_file.as_deref().map(read_password).transpose()?.or(made.clone()) {
            members["password"] = password.into();
        }
        Ok((members, made))
    }
}

fn random_password() -> Result<String> {
    let mut random = [0; 24];
    getrandom::fill(&mut random).map_err(|error| Error::Failed(format!("no random numbers: {error}")))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(random))
}

/// The errors do not name the file: its name may be the password, by mistake.
fn read_password(path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = match path.to_str() {
        Some("-") => io::stdin().take(PASSWORD_BYTES_MAX).read_to_string(&mut text),
        _ => File::open(path).and_then(|file| file.take(PASSWORD_BYTES_MAX).read_to_string(&mut text)),
    };
    read.map_err(|error| Error::Usage(format!("--password-file cannot be read as UTF-8 text: {error}")))?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.contains(['\r', '\n']) {
        return Err(Error::Usage("--password-file must have one line, with the password".into()));
    }
    Ok(password.to_owned())
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        let (client, path) = (&context.client, |name: &str| format!("{USERS}/{}", escaped(name)));
        match self {
            Self::Add { name, fields, api_key, ttl } => {
                let (mut body, password) = fields.members()?;
                body["name"] = name.into();
                body["apiKey"] = (api_key || ttl.is_some()).then_some(true).into();
                body["ttlSeconds"] = ttl.into();
                show(context, client.call(&Request::post(USERS, body.to_string()))?, password)
            }
            Self::Ls => list(context),
            Self::Show { name } => show(context, client.get(&path(&name))?, None),
            Self::Set { name, fields, no_password } => {
                let (mut body, password) = fields.members()?;
                if no_password {
                    body["password"] = Value::Null;
                }
                if body == json!({}) {
                    return Err(Error::Usage("say what to set: --role, --subject, or a password".into()));
                }
                show(context, client.call(&Request::put(&path(&name), body.to_string()))?, password)
            }
            Self::Rm { name, yes } => {
                client.get::<Value>(&path(&name))?;
                confirm(&format!("remove the user {name:?} and cut off its clients"), yes)?;
                let removed: Value = client.call(&Request::delete(&path(&name)))?;
                let left = match removed["rules"].as_u64().unwrap_or(0) {
                    0 => String::new(),
                    rules => format!(". `queen acl rm` removes its {}", counted(rules, "rule")),
                };
                context.say(&removed, &format!("Removed the user {name:?}{left}"))
            }
            Self::AddKey { name, ttl } => {
                let body = json!({ "ttlSeconds": ttl }).to_string();
                let key: Value = client.call(&Request::post(&format!("{}/keys", path(&name)), body))?;
                context.report(&key, || secrets(&key))
            }
            Self::RmKey { name, id, yes } => {
                // Somebody may paste the whole key, which must not get into a URL.
                let id = id.strip_prefix("queen_").and_then(|rest| rest.split('_').next()).unwrap_or(&id);
                confirm(&format!("remove the API key {id} of {name:?} and cut off its clients"), yes)?;
                let removed = client.call(&Request::delete(&format!("{}/keys/{}", path(&name), escaped(id))))?;
                context.say(&removed, &format!("Removed the API key {id}"))
            }
            Self::Quota { name, rates } => quota(context, name, rates),
        }
    }
}

fn joined(texts: &Value) -> String {
    let texts: Vec<_> = cells::elements(texts).iter().map(plain).collect();
    if texts.is_empty() { plain(&Value::Null) } else { texts.join("; ") }
}

fn count(items: &Value) -> String {
    cells::elements(items).len().to_string()
}

fn yes_or_no(items: &Value) -> String {
    (if cells::elements(items).is_empty() { "no" } else { "yes" }).to_owned()
}

fn list(context: &Context) -> Result {
    let columns: [(_, _, cells::Cell); 5] = [
        ("USER", "/name", plain),
        ("ROLES", "/roles", joined),
        ("API KEYS", "/keys", count),
        ("PASSWORD", "/scram", yes_or_no),
        ("SUBJECTS", "/subjects", joined),
    ];
    let mut listing = Listing::new(context.format, "users", &columns);
    context.client.each_row_in(["users", "next"], USERS, None, None, |user| Ok(listing.add(user)?))?;
    Ok(listing.finish(json!({}), "There are no users\n")?)
}

fn show(context: &Context, mut user: Value, password: Option<String>) -> Result {
    if let Some(password) = password {
        user["password"] = password.into();
    }
    context.report(&user, || {
        let lines: [(_, _, cells::Cell); 4] = [
            ("user", "/name", plain),
            ("roles", "/roles", joined),
            ("password", "/scram", yes_or_no),
            ("subjects", "/subjects", joined),
        ];
        let keys: [(_, _, cells::Cell); 3] =
            [("API KEY", "/id", plain), ("CREATED AT", "/createdAt", plain), ("EXPIRES AT", "/expiresAt", plain)];
        let secrets = secrets(&user);
        let gap = if secrets.is_empty() { "" } else { "\n" };
        format!("{}{}{gap}{secrets}", cells::fields(&user, &lines), cells::section(&user["keys"], &keys))
    })
}

/// The credentials in an answer, which cannot be had again.
fn secrets(answer: &Value) -> String {
    let shown = |(member, name): (&str, &str)| {
        Some(format!("The {name} is shown only now:\n{}\n", safe(answer[member].as_str()?)))
    };
    [("apiKey", "API key"), ("password", "password")].into_iter().filter_map(shown).collect()
}

fn quota(context: &Context, name: Option<String>, rates: Rates) -> Result {
    let mut all: Value = context.client.get(QUOTAS)?;
    let mut rows = cells::elements(&all["quotas"]).to_vec();
    if let Some(name) = name {
        let own = rows.into_iter().find(|quota| quota["user"] == name && quota["clientId"].is_null());
        let mut quota = own.unwrap_or_else(|| json!({ "user": name }));
        for (member, rate) in [("producerByteRate", rates.produce), ("consumerByteRate", rates.consume)] {
            if let Some(rate) = rate {
                quota[member] = rate;
            }
        }
        all = context.client.call(&Request::put(QUOTAS, quota.to_string()))?;
        rows = vec![all.clone()];
        warn_unless_it_applies(context, &name, false);
    }
    let columns: [(_, _, cells::Cell); 4] = [
        ("USER", "/user", plain),
        ("CLIENT ID", "/clientId", plain),
        ("PRODUCE/S", "/producerByteRate", cells::size),
        ("CONSUME/S", "/consumerByteRate", cells::size),
    ];
    context.report(&all, || {
        if rows.is_empty() { "There are no quotas\n".to_owned() } else { cells::table(&rows, &columns) }
    })
}
