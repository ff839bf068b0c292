//! `queen group pause` and `queen group resume`.

use serde_json::{Value, json};

use super::path;
use crate::{
    Context,
    client::{Request, escaped},
    error::Result,
};

/// The group to pause or resume.
#[derive(Debug, clap::Args)]
pub(crate) struct Pause {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// Accepted as by `seek` and `release`, although nothing is asked
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
}

impl Pause {
    pub(super) fn run(self, context: &Context, is_paused: bool) -> Result {
        let Self { group, queue, .. } = &self;
        let (action, done, effect) = if is_paused {
            ("pause", "Paused", ". It gets no messages until `queen group resume`")
        } else {
            ("resume", "Resumed", "")
        };
        let path = format!("{}/queues/{}/{action}", path(group), escaped(queue));
        context.client.call::<Value>(&Request::post(&path, "{}".to_owned()))?;
        context.say(
            &json!({ "group": group, "queue": queue, "paused": is_paused }),
            &format!("{done} the group {group:?} on the queue {queue:?}{effect}"),
        )
    }
}
