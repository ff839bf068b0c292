//! `queen acl`: the rules that say what each user may do.

use std::net::IpAddr;

use serde_json::{Value, json};

use crate::{
    Context,
    client::Request,
    error::{Error, Result, suggestion},
    group::QUEUE_MODE,
    not_empty,
    output::{
        Listing,
        cells::{self, plain},
        confirm, counted, note,
    },
    user::user_name,
};

const RULES: &str = "/api/v1/access/rules";

const OPERATIONS: [&str; 11] = [
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "describeConfigs",
    "alterConfigs",
    "idempotentWrite",
    "clusterAction",
    "all",
];

const COLUMNS: [(&str, &str, cells::Cell); 7] = [
    ("PRINCIPAL", "/principal", plain),
    ("PERMISSION", "/permission", plain),
    ("OPERATION", "/operation", plain),
    ("TYPE", "/resourceType", plain),
    ("NAME", "/name", plain),
    ("PATTERN", "/pattern", plain),
    ("HOST", "/host", plain),
];

/// Say what users may do, over HTTP, Kafka and Rembus alike
///
/// The rules are Kafka's ACLs. What no rule or role allows is refused, and a rule that denies always wins.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Allow something, as in: allow shop --producer orders
    #[command(alias = "add")]
    Allow(Rules),
    /// Deny something, whatever allows it, as in: deny shop --operation delete --queue '*'
    Deny(Rules),
    /// List the rules
    #[command(alias = "list")]
    Ls {
        /// Only those of this user
        #[arg(value_parser = user_name)]
        user: Option<String>,
        /// Only those that apply to this queue, also by a prefix or by *
        #[arg(long, alias = "topic", value_parser = not_empty)]
        queue: Option<String>,
    },
    /// Remove the rules that allow would add with the same options, or else all rules of a user
    #[command(aliases = ["remove", "delete"])]
    Rm {
        #[command(flatten)]
        rules: Rules,
        /// Those that deny would add
        #[arg(long)]
        deny: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Say whether a user may do something, and name the rule that decides
    Why {
        /// The user
        #[arg(value_parser = user_name)]
        user: String,
        /// What it wants to do, such as read or write
        #[arg(value_parser = operation)]
        operation: &'static str,
        /// The queue, or a resource of another --type. A key is $kv/NAMESPACE/KEY
        #[arg(value_parser = not_empty)]
        name: Option<String>,
        /// The type of the resource
        #[arg(long = "type", value_name = "TYPE", default_value = "topic")]
        #[arg(value_parser = ["topic", "group", "transactional-id", "cluster"])]
        resource_type: String,
        /// The address that it comes from
        #[arg(long)]
        host: Option<IpAddr>,
    },
}

/// Some rules of one user. Every option that names something may be repeated.
#[derive(Debug, clap::Args)]
pub(crate) struct Rules {
    /// The user, or * for everybody
    #[arg(value_parser = user_name)]
    user: String,
    /// Write and Create on this queue, and Write on each --transactional-id
    #[arg(long, value_name = "QUEUE", value_parser = not_empty, conflicts_with = "operation")]
    producer: Vec<String>,
    /// Read on this queue and on each --group. Without a group, it can only pop without one
    #[arg(long, value_name = "QUEUE", value_parser = not_empty, conflicts_with = "operation")]
    consumer: Vec<String>,
    /// On each resource below: read, write, create, delete, alter, describe, describe-configs, alter-configs,
    /// idempotent-write, cluster-action or all
    #[arg(long, value_parser = operation, value_delimiter = ',')]
    operation: Vec<&'static str>,
    /// A queue of either kind or a Rembus topic, or * for all
    #[arg(long, alias = "topic", value_parser = not_empty, requires = "operation")]
    queue: Vec<String>,
    /// A consumer group or the name of a Rembus component, or * for all
    #[arg(short, long, value_parser = not_empty)]
    group: Vec<String>,
    /// A Kafka producer's transactional.id, or * for all
    #[arg(long, value_name = "ID", value_parser = not_empty)]
    transactional_id: Vec<String>,
    /// The keys of a namespace, or those with a prefix in it, or * for all. Locks are in queen-locks
    #[arg(long, value_name = "NAMESPACE[/PREFIX]", value_parser = not_empty, requires = "operation")]
    keys: Vec<String>,
    /// The tenant as a whole, as for managing users and rules
    #[arg(long, requires = "operation")]
    cluster: bool,
    /// Every operation on everything, as to shut out a token
    #[arg(long, conflicts_with_all = ["operation", "producer", "consumer", "group", "transactional_id", "prefix"])]
    everything: bool,
    /// Take the names as prefixes
    #[arg(long)]
    prefix: bool,
    /// Only from this IP address
    #[arg(long, value_parser = not_empty)]
    host: Option<String>,
}

fn operation(text: &str) -> std::result::Result<&'static str, String> {
    let word = text.replace(['-', '_'], "");
    OPERATIONS.into_iter().find(|known| known.eq_ignore_ascii_case(&word)).ok_or_else(|| suggestion(text, OPERATIONS))
}

impl Rules {
    /// The rules in the form of the API.
    fn list(&self, permission: &str) -> Result<Vec<Value>> {
        self.check_options()?;
        let host = self.host.as_deref().unwrap_or("*");
        let host = host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |address| address.to_string());
        let pattern = if self.prefix { "prefixed" } else { "literal" };
        let mut rules = Vec::new();
        let mut add = |operations: &[&str], resource_type, names: &[String], pattern| {
            for (name, operation) in names.iter().flat_map(|name| operations.iter().map(move |it| (name, it))) {
                rules.push(json!({
                    "principal": format!("User:{}", self.user), "permission": permission, "operation": operation,
                    "resourceType": resource_type, "name": name, "pattern": pattern, "host": host,
                }));
            }
        };
        let given = &self.operation[..];
        let given_or = |short: &'static [&'static str]| if given.is_empty() { short } else { given };
        add(&["write", "create"], "topic", &self.producer, pattern);
        add(&["read"], "topic", &self.consumer, pattern);
        add(given, "topic", &self.queue, pattern);
        add(given_or(&["read"]), "group", &self.group, pattern);
        add(given_or(&["write"]), "transactionalId", &self.transactional_id, pattern);
        let keys = self.keys.iter().map(|keys| match keys.as_str() {
            "*" => "$kv/".to_owned(),
            keys if keys.contains('/') => format!("$kv/{keys}"),
            namespace => format!("$kv/{namespace}/"),
        });
        add(given, "topic", &Vec::from_iter(keys), "prefixed");
        if self.cluster || self.everything {
            add(given_or(&["all"]), "cluster", &["kafka-cluster".to_owned()], "literal");
        }
        if self.everything {
            add(&["all"], "topic", &["$kv/".to_owned()], "prefixed");
            for resource_type in ["topic", "group", "transactionalId"] {
                add(&["all"], resource_type, &["*".to_owned()], "literal");
            }
        }
        // A Deny on that group would take all other queues away too.
        if !self.consumer.is_empty() && self.group.is_empty() && permission == "allow" {
            add(&["read"], "group", &[QUEUE_MODE.to_owned()], "literal");
        }
        if rules.is_empty() && (!given.is_empty() || self.prefix || self.host.is_some()) {
            return Err(Error::Usage(
                "name a resource: --queue, --group, --transactional-id, --keys or --cluster".into(),
            ));
        }
        Ok(rules)
    }

    /// Only new rules are checked, so that one that came another way can be removed.
    fn check_names(&self) -> Result {
        if self.host.as_ref().is_some_and(|host| host.parse::<IpAddr>().is_err()) {
            return Err(Error::Usage("--host takes one IP address: a range or a name would match nobody".into()));
        }
        let named = [&self.producer, &self.consumer, &self.queue, &self.group, &self.transactional_id];
        let mut names = named
            .into_iter()
            .flatten()
            .filter(|name| self.prefix || *name != "*")
            .chain(self.keys.iter().filter(|keys| *keys != "*"));
        let Some(name) = names.find(|name| name.ends_with('*')) else { return Ok(()) };
        Err(Error::Usage(format!("{name:?} would match only that very name: leave out the *, and use --prefix")))
    }

    fn check_options(&self) -> Result {
        let fault = if self.operation.is_empty() && !self.group.is_empty() && self.consumer.is_empty() {
            "--group needs --consumer or --operation".to_owned()
        } else if self.operation.is_empty() && !self.transactional_id.is_empty() && self.producer.is_empty() {
            "--transactional-id needs --producer or --operation".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Usage(fault))
    }
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Allow(rules) => add(context, &rules, "allow"),
            Self::Deny(rules) => add(context, &rules, "deny"),
            Self::Ls { user, queue } => {
                let mut filter = json!({ "principal": user.map(|user| format!("User:{user}")) });
                if queue.is_some() {
                    (filter["resourceType"], filter["pattern"]) = ("topic".into(), "match".into());
                    filter["name"] = queue.into();
                }
                list(context, &filter)
            }
            Self::Rm { rules, deny, yes } => remove(context, &rules, deny, yes),
            Self::Why { user, operation, name, resource_type, host } => {
                if name.is_none() && resource_type != "cluster" {
                    return Err(Error::Usage(format!(
                        "name the {resource_type}, as in: queen acl why shop write orders"
                    )));
                }
                let question = json!({
                    "user": user, "operation": operation, "resourceType": resource_type, "name": name, "host": host,
                });
                let verdict = context.client.call(&with_query(Request::get("/api/v1/access/why"), &question))?;
                context.say(&verdict, &explained(&verdict, &user))
            }
        }
    }
}

/// Adds the members of an object that are strings as parameters.
fn with_query(request: Request, members: &Value) -> Request {
    members.as_object().into_iter().flatten().fold(request, |request, (name, value)| request.with(name, value.as_str()))
}

fn add(context: &Context, wanted: &Rules, permission: &str) -> Result {
    wanted.check_names()?;
    let (user, rules) = (&wanted.user, wanted.list(permission)?);
    if rules.is_empty() {
        return Err(Error::Usage(format!("say what to {permission}: --producer, --consumer or --operation")));
    }
    let added: Value = context.client.call(&Request::post(RULES, json!({ "rules": rules }).to_string()))?;
    note_warnings(&added);
    crate::user::warn_unless_it_applies(context, user, permission == "deny");
    context.report(&added, || cells::table(cells::elements(&added["rules"]), &COLUMNS))
}

fn note_warnings(answer: &Value) {
    cells::elements(&answer["warnings"]).iter().for_each(|warning| note(&format!("warning: {}", plain(warning))));
}

fn list(context: &Context, filter: &Value) -> Result {
    let (mut listing, mut offset) = (Listing::new(context.format, "rules", &COLUMNS), 0);
    loop {
        let request = with_query(Request::get(RULES), filter).with("limit", Some("10000"));
        let page: Value = context.client.call(&request.with("offset", Some(&offset.to_string())))?;
        note_warnings(&page);
        let rules = cells::elements(&page["rules"]);
        rules.iter().try_for_each(|rule| listing.add(rule.clone()))?;
        offset += rules.len() as u64;
        if rules.is_empty() || page["total"].as_u64() <= Some(offset) {
            return Ok(listing.finish(json!({}), "There are no such rules\n")?);
        }
    }
}

fn remove(context: &Context, wanted: &Rules, is_deny: bool, yes: bool) -> Result {
    let mut filters = wanted.list(if is_deny { "deny" } else { "allow" })?;
    // The user's other queues may need that group.
    filters.retain(|rule| rule["name"] != QUEUE_MODE || !wanted.group.is_empty());
    if filters.is_empty() {
        filters.push(json!({ "principal": format!("User:{}", wanted.user), "permission": is_deny.then_some("deny") }));
    }
    let mut count = 0;
    for filter in &filters {
        let found: Value = context.client.call(&with_query(Request::get(RULES), filter).with("limit", Some("1")))?;
        count += found["total"].as_u64().unwrap_or(0);
    }
    if count == 0 {
        let hint = if is_deny { "" } else { ", and one that denies needs --deny" };
        return Err(Error::Failed(format!("{:?} has no such rule: `queen acl ls` lists them{hint}", wanted.user)));
    }
    confirm(&format!("remove {} of {:?}", counted(count, "rule"), wanted.user), yes)?;
    let (mut removed, mut total) = (Vec::new(), 0);
    for filter in &filters {
        let answer: Value = context.client.call(&with_query(Request::delete(RULES), filter))?;
        removed.extend_from_slice(cells::elements(&answer["rules"]));
        total += answer["total"].as_u64().unwrap_or(0);
    }
    let text = || format!("Removed {}\n{}", counted(total, "rule"), cells::table(&removed, &COLUMNS));
    context.report(&json!({ "rules": removed, "total": total }), text)
}

fn explained(verdict: &Value, user: &str) -> String {
    let (rule, answer) = (&verdict["rule"], if verdict["allowed"] == true { "Allowed" } else { "Refused" });
    let [principal, permission, operation, resource_type, name, pattern, host] =
        COLUMNS.map(|(_, pointer, cell)| cell(rule.pointer(pointer).unwrap_or(&Value::Null)));
    let roles = Vec::from_iter(cells::elements(&verdict["roles"]).iter().map(plain)).join(" or ");
    match verdict["reason"].as_str() {
        Some("operator") => format!("{answer}: {user:?} is an operator"),
        Some("role") => format!("{answer} by the role {roles} of {user:?}"),
        Some("rule") => {
            let prefix = if pattern == "prefixed" { " prefix" } else { "" };
            let from = if host == "*" { String::new() } else { format!(" from {host}") };
            format!(
                "{answer} by the rule: {permission} {principal} {operation} on {resource_type}{prefix} {name:?}{from}"
            )
        }
        _ if verdict["roleAllowsSome"] == true => {
            format!(
                "{answer} in general: no rule allows it, but the role {roles} of {user:?} allows some such requests"
            )
        }
        _ if verdict["userExists"] == true => format!("{answer}: no rule or role allows it"),
        _ => format!("{answer}: no rule allows it, and there is no user {user:?}. A token brings its own roles"),
    }
}
