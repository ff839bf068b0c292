//! `queen status`: a broker or a cluster at a glance.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    Context,
    client::Client,
    error::{Error, Result},
    output::{
        cells::{self, elements, micros, plain, seconds},
        counted, note,
    },
};

/// The live report, without its history: no point is that late.
pub(crate) const LIVE: &str = "/api/v1/live?sinceMs=99999999999999";

/// The answer of `/health`.
#[derive(Debug, Deserialize)]
pub(crate) struct Health {
    pub(crate) status: String,
    pub(crate) database: String,
    pub(crate) version: String,
    /// What does not work, and why.
    #[serde(default)]
    pub(crate) degraded: Vec<String>,
}

impl Health {
    pub(crate) fn of(client: &Client) -> Result<Self> {
        client.probe("/health")
    }
}

/// Show a broker at a glance: health, latency, cores, members
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    /// Show the sums of all members, and the health of each. Exits with 1 if one is missing
    #[arg(long)]
    cluster: bool,
}

impl Status {
    pub(crate) fn run(self, context: &Context) -> Result {
        if self.cluster { show_cluster(context) } else { show_broker(context) }
    }
}

fn show_cluster(context: &Context) -> Result {
    let mut live: Map<String, Value> = context.client.get(&format!("{LIVE}&cluster=true"))?;
    if !live.contains_key("cluster") {
        let fault =
            "this broker runs an older release, which cannot show the cluster: upgrade it, or leave out --cluster";
        return Err(Error::Failed(fault.into()));
    }
    live.remove("history");
    live.insert("url".to_owned(), context.client.url().into());
    let status = Value::Object(live);
    context.report(&status, || cluster_text(&status))?;
    let missing = crate::members::missing(&status);
    if missing.is_empty() { Ok(()) } else { Err(Error::Failed(missing.join(". "))) }
}

fn show_broker(context: &Context) -> Result {
    let client = &context.client;
    let health = Health::of(client)?;
    let mut status = json!({
        "url": client.url(), "health": health.status, "degraded": health.degraded, "version": health.version,
        "database": { "state": health.database },
    });
    match client.get::<Map<String, Value>>(LIVE) {
        Ok(live) => {
            live.into_iter().filter(|(name, _)| name != "history").for_each(|(name, value)| status[name] = value);
        }
        // A tenant's token, or an older broker.
        Err(error) if matches!(error.code(), "forbidden" | "no_such_route") => {
            note(&format!("only the health is shown, because {error}"));
        }
        Err(error) => return Err(error),
    }
    context.report(&status, || text(&status))
}

fn text(status: &Value) -> String {
    let summary = cells::fields(
        status,
        &[
            ("Broker", "/serverId", plain),
            ("URL", "/url", plain),
            ("Version", "/version", plain),
            ("Uptime", "/uptimeSeconds", seconds),
            ("Health", "", health),
            ("Store", "/database/kind", plain),
            ("Store is", "/database/state", plain),
            ("Maintenance", "/maintenance", crate::switches::maintenance_text),
            ("Durable queues", "/queueCount/durable", plain),
            ("Ephemeral queues", "/queueCount/ephemeral", plain),
            ("Pushed", "/messages/pushed", plain),
            ("Popped", "/messages/popped", plain),
            ("Spool", "/spool", spool),
            ("Timers", "/timers", timers),
            ("Locks", "/locks", locks),
            ("Encryption", "/encryption", encryption),
            ("Compaction", "/compaction", compaction),
            ("Tiering", "/tier", tier),
        ],
    );
    let cores = cells::section(
        &status["cores"],
        &[
            ("ROLE", "/role", plain),
            ("SHARD", "/shard", plain),
            ("CPU", "/cpu", plain),
            ("LOAD", "/load", percent),
            ("STALLS", "/stalls", plain),
            ("CONNECTIONS", "/connections", plain),
        ],
    );
    let members = cells::section(&status["members"], &[("MEMBER", "/id", plain), ("ADDRESS", "/httpAddr", plain)]);
    [summary, latency(status), cores, members, refusals(status)].concat()
}

fn cluster_text(status: &Value) -> String {
    let summary = cells::fields(
        status,
        &[
            ("URL", "/url", plain),
            ("Members", "", answering),
            ("Durable queues", "/queueCount/durable", plain),
            ("Ephemeral queues", "/queueCount/ephemeral", plain),
            ("Pushed", "/messages/pushed", plain),
            ("Popped", "/messages/popped", plain),
        ],
    );
    let members = cells::section(
        &status["members"],
        &[
            ("MEMBER", "/id", plain),
            ("ADDRESS", "/httpAddr", plain),
            ("VERSION", "/status/version", plain),
            ("UPTIME", "/status/uptimeSeconds", seconds),
            ("REQUESTS/S", "/requestsPerSecond", plain),
            ("P99", "/status/latency/requests/p99Us", micros),
            ("BUSIEST CORE", "/status/cores", highest_load),
            ("HEALTH", "/status", member_health),
        ],
    );
    [summary, latency(status), members, refusals(status)].concat()
}

fn answering(status: &Value) -> String {
    let members = elements(&status["members"]);
    format!("{} of {} answered", members.iter().filter(|member| member["status"].is_object()).count(), members.len())
}

fn highest_load(cores: &Value) -> String {
    percent(&elements(cores).iter().filter_map(|core| core["load"].as_f64()).reduce(f64::max).into())
}

fn member_health(status: &Value) -> String {
    if status.is_null() {
        return "missing".to_owned();
    }
    let store = status["database"]["state"].as_str().filter(|state| *state != "connected");
    let paused = ["push", "pop"].into_iter().filter(|of| status["maintenance"][of] == true);
    let mut remarks = vec![health(status)];
    remarks.extend(store.map(|state| format!("the store is {state}")));
    remarks.extend(paused.map(|of| format!("{of} maintenance is on")));
    remarks.join("; ")
}

fn latency(status: &Value) -> String {
    let times = &status["latency"];
    let rows = [
        ("requests", "requests"),
        ("durable requests", "durableRequests"),
        ("ephemeral requests", "ephemeralRequests"),
        // An older broker has only the sum of both kinds.
        ("deliveries", if times["durableDeliveries"].is_null() { "deliveries" } else { "" }),
        ("durable deliveries", "durableDeliveries"),
        ("ephemeral deliveries", "ephemeralDeliveries"),
        ("database commits", "storeCommits"),
        ("database reads", "storeReads"),
    ];
    let rows = rows.into_iter().filter(|(_, name)| times[name].is_object());
    cells::section(
        &rows.map(|(label, name)| json!({ "of": label, "is": times[name] })).collect(),
        &[
            ("LAST MINUTE", "/of", plain),
            ("COUNT", "/is/count", plain),
            ("P50", "/is/p50Us", micros),
            ("P99", "/is/p99Us", micros),
            ("P99.9", "/is/p999Us", micros),
        ],
    )
}

fn refusals(status: &Value) -> String {
    let queues = cells::section(
        &status["refusingQueues"],
        &[("REFUSING PUSHES", "/name", plain), ("KIND", "/kind", plain), ("TENANT", "/tenant", plain)],
    );
    let codes = cells::section(
        &status["refusals"],
        &[
            ("REFUSED", "/code", plain),
            ("PROTOCOL", "/protocol", plain),
            ("LAST MINUTE", "/lastMinute", plain),
            ("TOTAL", "/total", plain),
        ],
    );
    codes + &queues
}

fn health(status: &Value) -> String {
    let words: Vec<_> = [&status["health"]].into_iter().chain(elements(&status["degraded"])).map(plain).collect();
    [vec![words.join(": ")], warnings(status)].concat().join("; ")
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn spool(spool: &Value) -> String {
    let (waiting, size) = (counted(count(&spool["pendingMessages"]), "message"), cells::size(&spool["bytes"]));
    format!("{}, {waiting}, {size} of {}", plain(&spool["state"]), cells::size(&spool["maxBytes"]))
}

fn timers(timers: &Value) -> String {
    let paused = if timers["firing"] == false { ", paused" } else { "" };
    format!("{} pending, {} fired here{paused}", timers["pending"], timers["fired"])
}

fn locks(locks: &Value) -> String {
    format!("{} acquired, {} refused, {} lost here", locks["acquired"], locks["refused"], locks["lost"])
}

fn encryption(keys: &Value) -> String {
    let present = keys["presentKey"].as_str().map_or_else(|| "no key".to_owned(), |id| format!("key {id}"));
    let in_use: Vec<_> = elements(&keys["keysInUse"]).iter().map(|key| plain(&key["id"])).collect();
    if in_use.is_empty() { present } else { format!("{present}; in use: {}", in_use.join(", ")) }
}

fn compaction(compaction: &Value) -> String {
    let removed = counted(count(&compaction["removedMessages"]), "message");
    format!("{removed} removed in {} here", counted(count(&compaction["runs"]), "run"))
}

fn tier(tier: &Value) -> String {
    let (objects, size) = (counted(count(&tier["objects"]), "object"), cells::size(&tier["bytes"]));
    let limit = Some(&tier["localBytesMax"]).filter(|limit| !limit.is_null());
    let limit = limit.map(|limit| format!(" of {}", cells::size(limit))).unwrap_or_default();
    let (phase, location, local) = (plain(&tier["phase"]), plain(&tier["location"]), cells::size(&tier["localBytes"]));
    format!("{phase}, {size} in {objects} at {location}, {local}{limit} local")
}

/// What an operator has to see to in a live report, beside health and maintenance.
pub(crate) fn warnings(live: &Value) -> Vec<String> {
    /// From this delay on, timers are late.
    const OVERDUE_MS: u64 = 60_000;
    let (spool, timers, mut warnings) = (&live["spool"], &live["timers"], Vec::new());
    for member in elements(&live["members"]).iter().filter(|member| !member["linkError"].is_null()) {
        warnings.push(format!("the link to {} is down: {}", plain(&member["id"]), plain(&member["linkError"])));
    }
    if let Some(state) = spool["state"].as_str().filter(|state| *state != "healthy") {
        warnings.push(format!("the spool is {state}"));
    }
    if count(&spool["failedFiles"]) > 0 {
        warnings.push(format!("the spool has set {} aside", counted(count(&spool["failedFiles"]), "file")));
    }
    if timers["firing"] == false && live["maintenance"]["push"] != true {
        warnings.push("timers are paused".to_owned());
    } else if count(&timers["overdueMs"]) >= OVERDUE_MS {
        warnings.push(format!("timers are {} late", seconds(&(count(&timers["overdueMs"]) / 1000).into())));
    }
    if timers["scheduling"] == false {
        warnings.push("the scheduling of timers is switched off".to_owned());
    }
    if live["locks"]["enabled"] == false {
        warnings.push("keys and locks are switched off".to_owned());
    }
    if let failing @ 1.. = count(&live["compaction"]["failingPartitions"]) {
        warnings.push(format!("{} cannot be compacted", counted(failing, "partition")));
    }
    if let damaged @ 1.. = count(&live["damagedSegments"]) {
        warnings.push(format!("readers stop at {}: see the log", counted(damaged, "damaged segment")));
    }
    let missing = elements(&live["encryption"]["keysInUse"]).iter().filter(|key| key["missing"] == true);
    warnings.extend(missing.map(|key| format!("the encryption key {} is missing", plain(&key["id"]))));
    if let (plain @ 1.., true) =
        (count(&live["encryption"]["queuesWithPlaintext"]), live["encryption"]["presentKey"].is_null())
    {
        warnings.push(format!(
            "this broker has no encryption key, and {} may have plaintext",
            counted(plain, "encrypted queue")
        ));
    }
    let tier = &live["tier"];
    if !tier["problem"].is_null() {
        warnings.push(format!("tiering has stopped: {}", plain(&tier["problem"])));
    }
    if tier["directWrites"]["fallingBack"] == true {
        warnings.push(format!("direct writes fall back to the database: {}", plain(&tier["directWrites"]["reason"])));
    }
    if let lost @ 1.. = count(&tier["missingReads"]) + count(&tier["damagedReads"]) {
        let reads = counted(lost, "read");
        warnings.push(format!("{reads} found an object missing or damaged: run `queen tier check --read`"));
    }
    warnings
}

fn percent(share: &Value) -> String {
    share.as_f64().map_or_else(|| plain(share), |share| format!("{:.0} %", share * 100.0))
}
