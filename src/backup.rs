//! The command `queen backup DIR`, and what it shares with `queen restore`: which store is meant, progress and failures.

use std::{io, path::PathBuf, process::ExitCode};

use queen_operator::output::{self, Format, FormatArgs, Progress, Table};
use queen_store::{BackupError, BackupReport, SPOOL_DIRECTORY, Step, back_up, spooled_bytes};
use serde_json::json;

use crate::{
    boot::{self, Exit},
    settings::{LocalStore, Settings, spool_directory},
    tier::needs::Needs,
};

/// Copy the embedded store to a directory, also while the broker serves
///
/// The backup has all that was acknowledged before the command began. Repeated into the same directory, it copies only
/// what has changed, and the earlier backup stays if it fails. The store is the one in QUEEN_DATA_DIR, or without that
/// the one that /etc/queen/queen.env names.
///
/// Pushes in the spool are not copied, and a warning says so if there are any.
///
/// Messages that have moved to a bucket are not copied. A backup that needs them is whole for QUEEN_TIER_DELETE_AFTER_S.
///
/// The exit code is 1 if it failed or the store has damaged messages, and 2 if a directory or a setting is refused.
#[derive(clap::Args, Debug, PartialEq, Eq)]
pub struct Args {
    /// A new or empty directory, or an earlier backup of the same store
    #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    to: PathBuf,
    #[command(flatten)]
    output: FormatArgs,
}

/// Why a command has not done its work.
#[derive(Debug)]
pub struct Failure {
    text: String,
    exit: Exit,
}

impl Failure {
    /// The command line or the settings have to change.
    pub fn refused(text: impl ToString) -> Self {
        Self { text: text.to_string(), exit: Exit::Configuration }
    }

    /// Anything else.
    pub fn failed(text: impl ToString) -> Self {
        Self { text: text.to_string(), exit: Exit::Failure }
    }

    /// Prints it.
    pub fn report(self) -> ExitCode {
        output::note(&self.text);
        self.exit.into()
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        if error.is_configuration_error() { Self::refused(error) } else { Self::failed(error) }
    }
}

/// Writes a backup, and says what it has copied.
pub fn run(settings: &Settings, args: &Args) -> ExitCode {
    copy(settings, args).map_or_else(Failure::report, |()| ExitCode::SUCCESS)
}

fn copy(settings: &Settings, Args { to, output }: &Args) -> Result<(), Failure> {
    let data_dir = data_dir(settings, "back them up with its own tools, such as pg_basebackup or pg_dump")?;
    // Before the snapshot: what is drained after that is in neither.
    let spool = spool_directory(settings, boot::variable).unwrap_or_else(|| data_dir.join(SPOOL_DIRECTORY));
    let spooled = spooled_bytes(&spool);
    // A broker may be serving on the same cores.
    queen_runtime::become_helper();
    let BackupReport {
        database_bytes,
        files_copied,
        copied_bytes,
        files_kept,
        damaged_bodies,
        is_open_to_others,
        objects,
    } = back_up(&data_dir, to, &settings.encryption.key_ring(), &mut progress("copying files"))?;
    match &spooled {
        Ok(0) => {}
        Ok(bytes) => output::note(&format!(
            "warning: the spool {spool:?} has {} of pushes that were answered `buffered`, and this backup lacks them: \
             back up again when it has drained",
            output::bytes(*bytes)
        )),
        Err(error) => {
            output::note(&format!("warning: the spool {spool:?} may have pushes that this backup lacks: {error}"))
        }
    }
    if is_open_to_others {
        output::note(&format!(
            "warning: every user can read the backup, because the file system of {to:?} ignores permissions"
        ));
    }
    let (from, to) = (data_dir.to_string_lossy(), to.to_string_lossy());
    let files = format!("{files_copied} copied ({}), {files_kept} unchanged", output::bytes(copied_bytes));
    let mut rows = vec![
        ("backed up", from.to_string()),
        ("to", to.to_string()),
        ("database", output::bytes(database_bytes)),
        ("files", files),
    ];
    let mut json = json!({
        "dataDir": from,
        "backup": to,
        "databaseBytes": database_bytes,
        "filesCopied": files_copied,
        "copiedBytes": copied_bytes,
        "filesKept": files_kept,
        "damagedSegments": damaged_bodies,
        "spooledBytes": spooled.ok(),
    });
    if let Some(needs) = objects.map(Needs::new) {
        rows.extend(needs.rows());
        json["tier"] = needs.json();
    }
    print(output.format(), rows, &json)?;
    match damaged_bodies {
        0 => Ok(()),
        _ => Err(Failure::failed(format!(
            "segments that are damaged in the store, and so in the backup: {damaged_bodies}"
        ))),
    }
}

/// The directory of the embedded store that a command is about. `instead` says what to do with messages in PostgreSQL.
pub fn data_dir(settings: &Settings, instead: &str) -> Result<PathBuf, Failure> {
    match LocalStore::find(settings, boot::variable).map_err(Failure::refused)? {
        LocalStore::Embedded(data_dir) => Ok(data_dir),
        LocalStore::Postgres => Err(Failure::refused(format!(
            "DATABASE_URL or PG_HOST is set, so the messages are in PostgreSQL: {instead}"
        ))),
    }
}

/// Shows each step on a terminal, until it is dropped. `files_label` says what is done to the files.
pub fn progress(files_label: &'static str) -> impl FnMut(Step) {
    let mut line: Option<Progress> = None;
    move |step| {
        if let (Step::Files { done: done @ 1.., .. }, Some(line)) = (step, &line) {
            return line.set(done);
        }
        // The old line has to be gone before the new one is drawn.
        drop(line.take());
        line = Some(match step {
            Step::CopyingDatabase => Progress::waiting("copying the database"),
            Step::CheckingDatabase => Progress::waiting("checking the database"),
            Step::Files { total, .. } => Progress::items(files_label, Some(total)),
        });
    }
}

/// Prints a result: as names with their values, or as JSON.
pub fn print(
    format: Format,
    rows: impl IntoIterator<Item = (&'static str, String)>,
    json: &serde_json::Value,
) -> Result<(), Failure> {
    let mut table = Table::default();
    rows.into_iter().for_each(|(name, value)| table.row([name, &value]));
    let printed = match format {
        Format::Table => output::print(&table.to_string()),
        Format::Json => output::print_json(json),
    };
    printed.map_err(|error: io::Error| {
        Failure::failed(format!("the work is done, but its result cannot be printed: {error}"))
    })
}
