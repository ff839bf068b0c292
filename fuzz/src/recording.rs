//! The recordings that `queen doctor --from` reads, and the parsers of the kernel's files behind them.

use queen_doctor::{Config, Host, Io, Recording, examine};

/// Asserts that a recording that parses is written so that it parses to the same, that examining it does not panic, and
/// that the character `§`, which no command has, does not get from it into one.
pub fn recording(data: &[u8]) {
    let Ok(recording) = Recording::parse(&String::from_utf8_lossy(data)) else { return };
    let written = recording.to_string();
    if written.len() < Recording::BYTES_MAX >> 10 {
        assert_eq!(Recording::parse(&written).as_ref(), Ok(&recording));
    }
    let config = Config {
        shards: None,
        shards_fitting: |bytes| (bytes >> 25).max(1) as usize,
        data: None,
        mesh: None,
        store: None,
        max_connections: None,
        io: Io::Auto,
        reserved_files: |executors| executors as u64,
        ring_bytes: 1 << 16,
    };
    let Ok(report) = examine(&Host::recorded(recording), &config) else { return };
    for command in report.checks.iter().flat_map(|check| &check.commands) {
        assert!(!command.contains('§'), "{command}");
    }
}
