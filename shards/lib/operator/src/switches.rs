//! `queen maintenance` and `queen features`: switches that hold for all brokers on a store.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    Context,
    client::Request,
    error::{Error, Result, suggestion},
    output::{
        cells::{self, plain},
        confirm,
    },
};

const MAINTENANCE: &str = "/api/v1/system/maintenance";
const FEATURES: &str = "/api/v1/system/features";

/// Show or switch maintenance, which holds back durable pushes or pops
///
/// It holds for all brokers on the same store, also after a restart. Without a command, it is shown.
#[derive(Debug, clap::Args)]
pub(crate) struct Maintenance {
    #[command(subcommand)]
    command: Option<MaintenanceCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum MaintenanceCommand {
    /// Show what is held back
    Show,
    /// Divert durable pushes to the brokers' spools, or pause durable pops
    On {
        /// What to hold back
        #[arg(default_value = "push")]
        what: Traffic,
    },
    /// Serve them again
    Off {
        /// What to serve again
        #[arg(default_value = "all")]
        what: Traffic,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Traffic {
    Push,
    Pop,
    All,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Modes {
    maintenance_mode: bool,
    pop_maintenance_mode: bool,
}

impl Maintenance {
    pub(crate) fn run(self, context: &Context) -> Result {
        let change = match self.command {
            None | Some(MaintenanceCommand::Show) => None,
            Some(MaintenanceCommand::On { what }) => Some((what, true)),
            Some(MaintenanceCommand::Off { what }) => Some((what, false)),
        };
        for (traffic, path) in [(Traffic::Push, ""), (Traffic::Pop, "/pop")] {
            if let Some((_, enabled)) = change.filter(|(what, _)| [traffic, Traffic::All].contains(what)) {
                let body = json!({ "enabled": enabled }).to_string();
                context.client.call::<Value>(&Request::post(&format!("{MAINTENANCE}{path}"), body))?;
            }
        }
        let modes: Modes = context.client.get(MAINTENANCE)?;
        let state = json!({ "push": modes.maintenance_mode, "pop": modes.pop_maintenance_mode });
        context.say(&state, &format!("Maintenance is {}", maintenance_text(&state)))
    }
}

/// `{"push","pop"}` for people.
pub(crate) fn maintenance_text(state: &Value) -> String {
    match (state["push"] == true, state["pop"] == true) {
        (false, false) => "off",
        (true, false) => "on: durable pushes are spooled or refused",
        (false, true) => "on: durable pops are paused",
        (true, true) => "on: durable pushes are spooled or refused, and pops are paused",
    }
    .to_owned()
}

/// List the features of the store, or turn them on and off
///
/// A feature holds for all brokers on the same store. Without a command, they are listed.
#[derive(Debug, clap::Args)]
pub(crate) struct Features {
    #[command(subcommand)]
    command: Option<FeaturesCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum FeaturesCommand {
    /// List the features
    #[command(alias = "list")]
    Ls,
    /// Turn features on. Older releases then refuse the store, and not all can be turned off again
    Enable {
        /// The features
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Turn features off
    Disable {
        /// The features
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

#[derive(Debug, Deserialize)]
struct FeatureList {
    features: Vec<Value>,
}

impl FeatureList {
    /// Those of the names that are not fully on. An unknown one is an error.
    fn lacking<'n>(&self, names: &'n [String]) -> Result<Vec<&'n str>> {
        let mut lacking = Vec::new();
        for name in names {
            let Some(feature) = self.features.iter().find(|feature| feature["name"] == *name) else {
                let known = self.features.iter().filter_map(|feature| feature["name"].as_str());
                return Err(Error::Usage(format!("the broker has no feature {name:?}; {}", suggestion(name, known))));
            };
            if feature["enabled"] != true || feature["disabling"] == true {
                lacking.push(name.as_str());
            }
        }
        Ok(lacking)
    }
}

impl Features {
    pub(crate) fn run(self, context: &Context) -> Result {
        let change = |body: Value| context.client.call::<FeatureList>(&Request::put(FEATURES, body.to_string()));
        let mut list: FeatureList = context.client.get(FEATURES)?;
        match self.command {
            None | Some(FeaturesCommand::Ls) => {}
            Some(FeaturesCommand::Enable { names, yes }) => {
                let lacking = list.lacking(&names)?;
                if !lacking.is_empty() {
                    let effect =
                        "Releases without it then refuse this store, and it may not be possible to turn it off";
                    confirm(&format!("turn on {}. {effect}", lacking.join(" and ")), yes)?;
                    list = change(json!({ "enable": lacking }))?;
                }
            }
            Some(FeaturesCommand::Disable { names }) => {
                list.lacking(&names)?;
                list = change(json!({ "disable": names }))?;
            }
        }
        context.report(&json!({ "features": list.features }), || {
            let columns: [(_, _, cells::Cell); 3] =
                [("FEATURE", "/name", plain), ("STATE", "", state), ("DESCRIPTION", "/description", plain)];
            cells::table(&list.features, &columns)
        })
    }
}

fn state(feature: &Value) -> String {
    match (feature["enabled"] == true, feature["disabling"] == true) {
        (_, true) => "turning off",
        (true, false) => "on",
        (false, false) => "off",
    }
    .to_owned()
}
