//! The command `queen backup DIR`. It has the broker's settings, and copies the embedded store that they name.

use std::path::Path;

use queen_store::{BackupReport, DatabaseConfig, back_up};

use crate::{
    boot::{self, Exit},
    settings::{Program, Settings},
};

/// Writes a backup to `to`, and says what it has copied.
pub fn run(settings: &Settings, to: &Path) -> Exit {
    if !matches!(settings.storage.config(), DatabaseConfig::Sqlite) {
        let fault = "DATABASE_URL or PG_HOST is set, so the messages are in PostgreSQL: back them up with its own \
                     tools, such as pg_basebackup or pg_dump";
        return boot::refuse(Program::Broker, [fault]);
    }
    match back_up(&settings.process.data_dir, to) {
        Ok(BackupReport { database_bytes, files_copied, copied_bytes, files_kept, damaged_bodies }) => {
            let exit = boot::print(&format!(
                "backed up {from:?} to {to:?}\ndatabase: {database_bytes} bytes\n\
                 files: {files_copied} copied ({copied_bytes} bytes), {files_kept} unchanged\n",
                from = settings.process.data_dir,
            ));
            if damaged_bodies == 0 {
                return exit;
            }
            let fault = format!("segments that are damaged in the store, and so in the backup: {damaged_bodies}");
            boot::print_error(Program::Broker, &fault);
            Exit::Failure
        }
        Err(error) => {
            boot::print_error(Program::Broker, &error.to_string());
            if error.is_configuration_error() { Exit::Configuration } else { Exit::Failure }
        }
    }
}
