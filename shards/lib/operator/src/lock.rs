//! `queen lock`: who holds which lock, and taking a permit away from its holder.

use serde_json::{Value, json};

use crate::{
    Context,
    client::Request,
    error::{Error, Result},
    output::{
        Listing,
        cells::{self, plain},
        confirm,
    },
};

const LOCKS: &str = "/api/v1/locks";
const KEYS: &str = "/api/v1/kv";

/// See who holds locks and the permits of semaphores, or free one
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the permits that are held, by name
    #[command(alias = "list")]
    Ls {
        /// Only locks whose names begin so
        prefix: Option<String>,
        /// Only the first N
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Take a permit away from its holder, whose guarded transactions fail from then on
    Release {
        /// The lock or semaphore
        #[arg(value_parser = crate::not_empty)]
        name: String,
        /// The permit of a semaphore, as in the list
        #[arg(long, value_name = "N", default_value_t = 0)]
        slot: u32,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Ls { prefix, limit } => list(context, prefix.as_deref(), limit),
            Self::Release { name, slot, yes } => release(context, &name, slot, yes),
        }
    }
}

fn list(context: &Context, prefix: Option<&str>, limit: Option<u64>) -> Result {
    let columns: [(_, _, cells::Cell); 6] = [
        ("LOCK", "/name", plain),
        ("SLOT", "/slot", plain),
        ("OWNER", "/owner", plain),
        ("SINCE", "/since", plain),
        ("EXPIRES AT", "/expiresAt", plain),
        ("TOKEN", "/token", plain),
    ];
    let mut listing = Listing::new(context.format, "locks", &columns);
    context.client.each_row(LOCKS, prefix, limit, |row| Ok(listing.add(row)?))?;
    Ok(listing.finish(json!({}), "No lock is held\n")?)
}

fn release(context: &Context, name: &str, slot: u32, yes: bool) -> Result {
    /// A holder that is alive renews its permit, which changes the token.
    const ATTEMPTS: usize = 10;
    let call = |route: &str, op: Value| -> Result<Value> {
        let answer: Value = context.client.call(&Request::post(route, json!([op]).to_string()))?;
        Ok(answer["results"][0].clone())
    };
    let holder = || -> Result<Option<Value>> {
        let lock = call(LOCKS, json!({ "op": "get", "name": name }))?;
        Ok(cells::elements(&lock["holders"]).iter().find(|holder| holder["slot"] == slot).cloned())
    };
    let asked = holder()?.ok_or_else(|| Error::Failed(format!("nobody holds slot {slot} of the lock {name:?}")))?;
    let permit = format!("slot {slot} of the lock {name:?}");
    let owner = asked["owner"].as_str().map_or_else(|| "its holder".to_owned(), |owner| format!("{owner:?}"));
    confirm(&format!("take {permit} away from {owner}, who may still be at work"), yes)?;
    for _ in 0..ATTEMPTS {
        // Whoever has acquired it since the question keeps it.
        let Some(held) = holder()?.filter(|held| held["since"] == asked["since"]) else {
            return Err(Error::Failed(format!("{owner} no longer holds {permit}; nothing was changed")));
        };
        // The broker audits the deletion of a permit's key. It could not tell a release from that of the holder.
        let delete =
            json!({ "op": "delete", "ns": "queen-locks", "key": format!("{name}#{slot}"), "expect": held["token"] });
        if call(KEYS, delete)?["applied"] == true {
            let released = json!({ "name": name, "slot": slot, "owner": held["owner"], "released": true });
            return context.say(&released, &format!("Released {permit}"));
        }
    }
    Err(Error::Failed(format!("{owner} renews {permit} faster than it can be released")))
}
