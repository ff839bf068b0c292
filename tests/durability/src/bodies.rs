//! Bodies that lie outside their rows. A run has to have some, and an upgrade turns their feature on and off.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::{
    RunError,
    features::{FEATURES, request, require},
    judge::{Verdict, Violation, ViolationKind},
    postgres::Postgres,
};

/// The name of the feature.
pub const FEATURE: &str = "bodiesApart";

/// It is turned on and off together with the journal, which lies in its files.
const BOTH: [&str; 2] = [FEATURE, "journal"];

/// These send the longer messages of the load to files or tables, and make a run fill several files.
pub const SETTINGS: [(&str, &str); 3] =
    [("QUEEN_BODY_GROUP_BYTES", "6000"), ("QUEEN_PG_BODY_GROUP_BYTES", "6000"), ("QUEEN_BODY_FILE_BYTES", "1048576")];

/// How long it may take until the first body goes apart, or the last one is back in its row.
const CHANGE_MAX: Duration = Duration::from_secs(300);

/// Where the bodies of a store lie.
pub enum Holders<'a> {
    /// In tables of this server.
    Tables(&'a Postgres),
    /// In the files of this directory.
    Files(PathBuf),
}

impl<'a> Holders<'a> {
    /// Those of a server, or without one those of a data directory.
    pub fn of(postgres: Option<&'a Postgres>, data_dir: &Path) -> Self {
        postgres.map_or_else(|| Self::Files(data_dir.join("bodies")), Self::Tables)
    }

    /// How many bytes they hold.
    pub fn bytes(&self) -> Result<u64, RunError> {
        match self {
            Self::Tables(postgres) => {
                let sum = postgres.sql("SELECT coalesce(sum(bytes), 0) FROM queen.segment WHERE holder IS NOT NULL")?;
                sum.parse().map_err(|_| RunError(format!("the size of the bodies is {sum:?}")))
            }
            // The directory is missing until it is needed, and a file may go at any time.
            Self::Files(directory) => {
                let files = fs::read_dir(directory).into_iter().flatten();
                Ok(files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum())
            }
        }
    }

    /// Adds their size to the figures, and a violation if the run has not used them.
    pub fn require_use(&self, mut verdict: Verdict) -> Result<Verdict, RunError> {
        let bytes = self.bytes()?;
        verdict.figures.push(("bytes of bodies apart", bytes));
        if bytes == 0 {
            let text = "too little to judge: every body is in its row".into();
            verdict.violations.push(Violation { kind: ViolationKind::Rejected, text });
        }
        Ok(verdict)
    }

    /// Checks that the feature is off, and that all bodies are in their rows.
    pub fn check_off(&self, broker: SocketAddr) -> Result<(), RunError> {
        let (is_on, bytes) = (is_on(broker)?, self.bytes()?);
        require(!is_on && bytes == 0, || format!("{FEATURE} should be off, is {is_on}, and {bytes} bytes are apart"))
    }

    /// Turns the feature on, and waits until the load has made use of it.
    pub fn turn_on(&self, broker: SocketAddr) -> Result<(), RunError> {
        change(broker, "enable")?;
        wait_until("a body goes apart", || Ok(self.bytes()? > 0))
    }

    /// Turns the feature off, and waits until that is done.
    pub fn turn_off(&self, broker: SocketAddr) -> Result<(), RunError> {
        change(broker, "disable")?;
        wait_until("the feature is off", || Ok(!is_on(broker)?))?;
        self.check_off(broker)
    }
}

fn change(broker: SocketAddr, verb: &str) -> Result<(), RunError> {
    let answer = request(broker, "PUT", FEATURES, &json!({verb: BOTH}))?;
    require(answer.status == 200, || format!("the PUT to {verb} {FEATURE} gets {}", answer.text()))
}

fn is_on(broker: SocketAddr) -> Result<bool, RunError> {
    let answer = request(broker, "GET", FEATURES, &Value::Null)?;
    let features = answer.json()["features"].take();
    let both = features.as_array().into_iter().flatten().filter(|feature| BOTH.iter().any(|it| feature["name"] == *it));
    let is_on = both.filter_map(|feature| feature["enabled"].as_bool()).reduce(|one, other| one || other);
    is_on.ok_or_else(|| RunError(format!("{broker} lists its features as {}", answer.text())))
}

fn wait_until(what: &str, holds: impl Fn() -> Result<bool, RunError>) -> Result<(), RunError> {
    let since = Instant::now();
    while !holds()? {
        require(since.elapsed() < CHANGE_MAX, || format!("it takes more than {CHANGE_MAX:?} until {what}"))?;
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
