//! The commands `queen tier check` and `queen tier adopt`. `findings` puts a check into words, and `needs` is what
//! `queen backup` and `queen restore` say about the bucket.

mod findings;
pub mod needs;

use std::{path::PathBuf, process::ExitCode};

use queen_operator::output::{self, Format, FormatArgs, Progress};
use queen_store::{
    BackupError, CheckOptions, DATABASE_FILE, DatabaseConfig, Ownership, TierConfig, adopt_tier, check_tier, restore,
};
use serde_json::json;

use self::findings::Findings;
use crate::{
    backup::{self, Failure},
    boot,
    settings::{LocalStore, Settings},
};

const WITH_SETTINGS: &str = "run this command with the broker's settings in its environment";

/// Check the bucket that has the old messages, or hand it to a restored store
///
/// These commands call no broker, and work whether or not one serves. They need its settings in their environment:
/// QUEEN_TIER_URL with the endpoint and the keys, and QUEEN_DATA_DIR or DATABASE_URL.
#[derive(clap::Args, Debug, PartialEq, Eq)]
#[command(arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug, PartialEq, Eq)]
enum Command {
    /// Compare the bucket with the index in the database
    ///
    /// It finds objects that are missing, archived or of a wrong size, and orphans: objects that the index does not
    /// know, as after a restore.
    ///
    /// The exit code is 1 if it finds any, if the bucket is another store's or if the check failed, and 2 if a setting is
    /// refused.
    Check {
        /// Also download every message, and compare its checksum
        #[arg(long)]
        read: bool,
        /// Delete the orphans that are older than QUEEN_TIER_ORPHAN_AFTER_S. Backups that are newer than a restored
        /// store need them
        #[arg(long)]
        remove_orphans: bool,
        /// Do not ask before that
        #[arg(short, long, requires = "remove_orphans")]
        yes: bool,
        /// The same as --output json
        #[arg(long, conflicts_with = "output")]
        json: bool,
        #[command(flatten)]
        output: FormatArgs,
    },
    /// Hand the bucket to this store, after a restore
    ///
    /// From then on this store uploads and deletes objects, and the one that had the bucket is refused. So do this only
    /// if that one is gone for good. The bucket of another cluster is never handed over.
    ///
    /// The exit code is 1 if it failed, and 2 if a setting is refused.
    Adopt {
        #[command(flatten)]
        output: FormatArgs,
    },
}

/// A database and its bucket.
struct Store {
    database: DatabaseConfig,
    data_dir: PathBuf,
    tier: TierConfig,
}

/// Runs one of the commands.
pub fn run(settings: &Settings, args: &Args) -> ExitCode {
    let done = Store::of(settings).and_then(|store| match &args.command {
        Command::Check { read, remove_orphans, yes, json, output } => {
            if *remove_orphans {
                let bucket = store.tier.bucket.location();
                let action =
                    format!("delete the orphans in {bucket}, which a newer backup or copy of this store may need");
                output::confirm(&action, *yes).map_err(Failure::failed)?;
            }
            let format = if *json { Format::Json } else { output.format() };
            store.check(CheckOptions { reads: *read, removes_orphans: *remove_orphans }, format)
        }
        Command::Adopt { output } => store.adopt(output.format()),
    });
    done.unwrap_or_else(Failure::report)
}

/// The settings of tiering, if they name a bucket.
fn config(settings: &Settings) -> Result<Option<TierConfig>, Failure> {
    let failure = |error: queen_bucket::OpenError| {
        if error.is_configuration_error() { Failure::refused(error) } else { Failure::failed(error) }
    };
    settings.tier.config().map_err(failure)
}

impl Store {
    fn of(settings: &Settings) -> Result<Self, Failure> {
        let unset = |name| Failure::refused(format!("{name} is not set: {WITH_SETTINGS}"));
        let (tier, database) = (config(settings)?.ok_or_else(|| unset("QUEEN_TIER_URL"))?, settings.storage.config());
        let data_dir = match (LocalStore::find(settings, boot::variable).map_err(Failure::refused)?, &database) {
            // Only the package's file names PostgreSQL.
            (LocalStore::Postgres, DatabaseConfig::Sqlite) => return Err(unset("DATABASE_URL")),
            (LocalStore::Postgres, _) => settings.process.data_dir.clone(),
            (LocalStore::Embedded(dir), _) if restore::is_unfinished(&dir) => {
                return Err(BackupError::Unfinished(dir).into());
            }
            (LocalStore::Embedded(dir), _) if matches!(dir.join(DATABASE_FILE).try_exists(), Ok(false)) => {
                return Err(BackupError::NoStore(dir).into());
            }
            (LocalStore::Embedded(dir), _) => dir,
        };
        Ok(Self { database, data_dir, tier })
    }

    fn check(&self, options: CheckOptions, format: Format) -> Result<ExitCode, Failure> {
        let progress = Progress::items("checking objects", Some(0));
        let on_object = move |done, total| {
            progress.set_total(total);
            progress.set(done);
        };
        let report = check_tier(&self.database, &self.data_dir, &self.tier, options, on_object);
        let findings = Findings { report: report.map_err(Failure::failed)?, options, tier: &self.tier };
        backup::print(format, findings.rows(), &findings.json())?;
        let faults = findings.faults();
        faults.iter().for_each(|fault| output::note(fault));
        Ok(if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn adopt(&self, format: Format) -> Result<ExitCode, Failure> {
        let before = adopt_tier(&self.database, &self.data_dir, &self.tier).map_err(Failure::failed)?;
        let (location, (name, words)) = (self.tier.bucket.location(), findings::owner(before));
        let mut rows = vec![("bucket", location.to_owned())];
        if before == Ownership::Own {
            rows.push(("owner", format!("{words} already, so nothing was changed")));
        } else {
            rows.push(("owner", format!("this store, and before that {words}")));
            let next = "its brokers need no restart. `queen tier check` shows what is missing or left over";
            rows.push(("next", next.to_owned()));
        }
        backup::print(format, rows, &json!({ "location": location, "previousOwnership": name }))?;
        Ok(ExitCode::SUCCESS)
    }
}
