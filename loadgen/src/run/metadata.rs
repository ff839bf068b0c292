//! Finds the brokers of a Kafka cluster, and follows its leaders during a run.

use std::{io, sync::Arc, thread, time::Duration};

use queen_runtime::monotonic_ns;
use rustls::pki_types::ServerName;

use super::{
    RunError,
    control::{Control, Failure},
    shared::{Shared, nanos},
};
use crate::{
    leaders::{Leaders, Metadata},
    plan::{Address, Plan, Target},
};

/// How often the leaders are read, and how often while requests fail. The latter is the backoff of Kafka's clients.
const INTERVAL: Duration = Duration::from_secs(1);
const FAILOVER_INTERVAL: Duration = Duration::from_millis(100);

/// A broker that takes longer is passed over.
const TIMEOUT: Duration = Duration::from_secs(2);

/// `None` for a single broker, which is reached at the user's address whatever it advertises.
pub(super) fn cluster(
    first: &Target,
    metadata: &Metadata,
    topics: &[(String, usize)],
) -> Result<Option<Leaders>, RunError> {
    if metadata.brokers.len() < 2 {
        return Ok(None);
    }
    let brokers = metadata.brokers.iter().map(|(id, name, port)| match advertised(first, name, *port) {
        Ok(target) => Ok((*id, target)),
        Err(error) => Err(RunError::Unreachable(format!(
            "broker {id} advertises the host {name:?} ({error}): check its advertised listener"
        ))),
    });
    Ok(Some(Leaders::new(brokers.collect::<Result<_, _>>()?, topics)))
}

fn advertised(first: &Target, name: &str, port: i32) -> io::Result<Target> {
    let host = if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") };
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let tls = first.tls.as_ref().map(|tls| tls.with_name(name));
    Ok(Target { url: format!("the advertised broker {host}"), address: Address::resolve(&host)?, host, tls })
}

/// Reads the leaders once.
pub(super) fn refresh(control: &mut Control, leaders: &Leaders) -> Result<(), Failure> {
    control.describe(&leaders.topics()).map(|metadata| leaders.update(&metadata))
}

/// Starts a thread that reads the plan's leaders until the run ends, if it has any.
pub(super) fn follow(plan: Arc<Plan>, shared: Arc<Shared>) {
    let Some(leaders) = plan.leaders.clone() else { return };
    thread::spawn(move || {
        let (mut broker, mut kept, mut read_ns) = (0, None, 0);
        while !shared.is_finished() {
            if shared.failover_ns() > Some(read_ns) || monotonic_ns() > read_ns + nanos(INTERVAL) {
                let asked_ns = monotonic_ns();
                let control = kept.take().map_or_else(|| Control::open_within(&plan, broker, TIMEOUT), Ok);
                match control.and_then(|mut control| refresh(&mut control, &leaders).map(|()| control)) {
                    Ok(control) => (kept, read_ns) = (Some(control), asked_ns),
                    Err(_) => broker = (broker + 1) % plan.brokers().len(),
                }
            }
            thread::sleep(FAILOVER_INTERVAL);
        }
    });
}
