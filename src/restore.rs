//! The command `queen restore DIR`. It locks the data directory, asks, and says what the backup has.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, UNIX_EPOCH},
};

use queen_operator::output::{self, Format, FormatArgs};
use queen_store::{
    BackupError, SPOOL_DIRECTORY,
    restore::{self, Backup, Contents, Restore, Restored},
    spooled_bytes,
};
use serde_json::{Value, json};

use crate::{
    backup::{self, Failure},
    data_dir::DataDir,
    settings::Settings,
    tier::needs::{AFTER_RESTORE, Needs},
};

/// Replace the embedded store by a backup, while the broker is stopped
///
/// The backup is copied into the data directory and checked there before anything is replaced. An old store is kept in a
/// folder replaced-TIME of the data directory. The backup is never changed. If a restore is interrupted, run it again.
/// The data directory is QUEEN_DATA_DIR, or without that the one that /etc/queen/queen.env names.
///
/// If the backup needs objects in a bucket, and QUEEN_TIER_URL is set, it first finds out whether they are still there.
///
/// The exit code is 1 if the backup is damaged or the restore failed, and 2 if a directory or a setting is refused.
#[derive(clap::Args, Debug, PartialEq, Eq)]
pub struct Args {
    /// A backup of `queen backup`, or a copy of a stopped broker's data directory
    #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    from: PathBuf,
    /// Only check the backup. The broker may go on serving
    #[arg(long, conflicts_with_all = ["yes", "accept_damage"])]
    check: bool,
    /// Replace an existing store without asking
    #[arg(short, long)]
    yes: bool,
    /// Restore a backup although some of its messages are damaged or missing
    #[arg(long)]
    accept_damage: bool,
    #[command(flatten)]
    output: FormatArgs,
}

/// Checks or restores a backup.
pub fn run(settings: &Settings, args: &Args) -> ExitCode {
    let done = if args.check { check(settings, args) } else { replace(settings, args) };
    done.map_or_else(Failure::report, |()| ExitCode::SUCCESS)
}

fn check(settings: &Settings, args: &Args) -> Result<(), Failure> {
    let backup = open(&args.from, settings)?;
    let contents = backup.check(&mut backup::progress("checking files"))?;
    let needs = needs(&backup, settings)?;
    let (rows, json) = describe(&backup, &contents, needs.as_ref());
    backup::print(args.output.format(), rows, &json)?;
    damage(&contents, needs.as_ref())
        .map_or(Ok(()), |damage| Err(Failure::failed(format!("the backup in {:?} {damage}", backup.path()))))
}

fn replace(settings: &Settings, args: &Args) -> Result<(), Failure> {
    let data_dir = backup::data_dir(settings, "restore them with its own tools, such as pg_restore or a base backup")?;
    // This needs no backup, so it comes first: the one of the interrupted restore may be gone.
    let finished = restore::is_unfinished(&data_dir).then(|| finish(&data_dir)).transpose()?;
    let backup = open(&args.from, settings)?;
    backup.check_apart_from(&data_dir)?;
    let (_lock, restore) = lock(&data_dir)?;
    let needs = needs(&backup, settings)?;
    let restored = match finished {
        Some(replaced) if restore.has_restored(&backup) => {
            Restored { contents: backup.check(&mut backup::progress("checking files"))?, replaced }
        }
        _ => {
            if let Some(damage) = needs.as_ref().and_then(Needs::damage).filter(|_| !args.accept_damage) {
                return Err(BackupError::DamagedMessages { path: backup.path().to_owned(), damage }.into());
            }
            if let Some(bytes) = restore.old_store_bytes() {
                let (old, size, new) = (restore.data_dir(), output::bytes(bytes), backup.path());
                let action = format!(
                    "replace the store in {old:?} ({size}) by the backup in {new:?}, and keep the old one aside"
                );
                output::confirm(&action, args.yes).map_err(Failure::failed)?;
            }
            restore.run(&backup, args.accept_damage, &mut backup::progress("copying files"))?
        }
    };
    report(args.output.format(), &backup, needs.as_ref(), &restore, &restored)
}

fn needs(backup: &Backup, settings: &Settings) -> Result<Option<Needs>, Failure> {
    backup.objects()?.map(|objects| Needs::look_for(objects, settings)).transpose()
}

/// What is wrong with a backup or its objects, to be read after its name.
fn damage(contents: &Contents, needs: Option<&Needs>) -> Option<String> {
    [contents.damage(), needs.and_then(Needs::damage)].into_iter().flatten().reduce(|one, next| one + ", and " + &next)
}

fn open(path: &Path, settings: &Settings) -> Result<Backup, Failure> {
    let backup = Backup::open(path, settings.encryption.key_ring())?;
    if let Some(warning) = backup.warning() {
        output::note(&format!("warning: {warning}"));
    }
    let spool = backup.path().join(SPOOL_DIRECTORY);
    if spooled_bytes(&spool).is_ok_and(|bytes| bytes > 0) {
        output::note(&format!(
            "warning: {spool:?} has pushes that were answered `buffered`, and a restore does not take them: copy its files \
             into the spool of the stopped broker"
        ));
    }
    Ok(backup)
}

fn lock(data_dir: &Path) -> Result<(DataDir, Restore), Failure> {
    let lock = DataDir::open_to_restore(data_dir).map_err(Failure::refused)?;
    Ok((lock, Restore::open(data_dir)?))
}

/// Completes an interrupted restore. Returns where the old store is, if there was one.
fn finish(data_dir: &Path) -> Result<Option<PathBuf>, Failure> {
    let (_lock, restore) = lock(data_dir)?;
    let replaced = restore.finish()?;
    let old = replaced.as_ref().map_or_else(String::new, |replaced| format!("; the old store is in {replaced:?}"));
    output::note(&format!("completed the interrupted restore into {data_dir:?}{old}"));
    Ok(replaced)
}

fn report(
    format: Format,
    backup: &Backup,
    needs: Option<&Needs>,
    restore: &Restore,
    restored: &Restored,
) -> Result<(), Failure> {
    let (mut rows, mut json) = describe(backup, &restored.contents, needs);
    let data_dir = restore.data_dir().to_string_lossy();
    let replaced = restored.replaced.as_ref().map(|replaced| replaced.to_string_lossy());
    rows.push(("restored into", format!("{data_dir}, for the user with the id {}", restore.user())));
    rows.extend(
        replaced.iter().map(|replaced| ("old store", format!("{replaced}; remove it when you no longer need it"))),
    );
    if backup.has_bucket() {
        // On the standard error, so that it is also seen where the result is JSON.
        output::note(&format!("the store has a bucket: {AFTER_RESTORE}"));
    }
    json["dataDir"] = json!(data_dir);
    json["userId"] = json!(restore.user());
    json["replaced"] = json!(replaced);
    backup::print(format, rows, &json)
}

/// What a backup has, for people and for programs.
fn describe(backup: &Backup, contents: &Contents, needs: Option<&Needs>) -> (Vec<(&'static str, String)>, Value) {
    let Contents {
        schema,
        queues,
        messages,
        newest_us,
        bytes,
        files,
        damaged_segments,
        unknown_files,
        checksum_matches,
        ..
    } = *contents;
    let (path, damage) = (backup.path().to_string_lossy(), damage(contents, needs));
    let sound = if checksum_matches.is_some() { "sound" } else { "sound, as far as can be told without a checksum" };
    let mut rows = vec![
        ("backup", path.to_string()),
        ("check", damage.as_ref().map_or_else(|| sound.to_owned(), |damage| format!("it {damage}"))),
        ("schema", schema.to_string()),
        ("size", format!("{}, with {} of bodies", output::bytes(bytes), output::counted(files, "file"))),
        ("messages", format!("{messages} in {}", output::counted(queues, "queue"))),
    ];
    rows.extend(newest_us.and_then(time_of).map(|time| ("newest message", time)));
    let mut json = json!({
        "backup": path,
        "isSound": damage.is_none(),
        "schema": schema.to_string(),
        "bytes": bytes,
        "files": files,
        "queues": queues,
        "messages": messages,
        "newestMessageMs": newest_us.map(|time_us| time_us / 1000),
        "damagedSegments": damaged_segments,
        "unknownFiles": unknown_files,
        "checksumMatches": checksum_matches,
    });
    if let Some(needs) = needs {
        rows.extend(needs.rows());
        json["tier"] = needs.json();
    }
    (rows, json)
}

/// A timestamp in UTC, if it is one that a calendar can show.
fn time_of(time_us: i64) -> Option<String> {
    const YEAR_10000_US: u64 = 253_402_300_800_000_000;
    let time_us = u64::try_from(time_us).ok().filter(|&time_us| time_us < YEAR_10000_US)?;
    Some(humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_micros(time_us)).to_string())
}
