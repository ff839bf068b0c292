//! PostgreSQL's connection strings.

use std::fmt::Write;

use queen_store::{PostgresConfig, PostgresOptions, SslMode};

/// Any text is taken or refused without a panic. As a password that is escaped, it changes nothing else of a URL or of a
/// list.
///
/// # Panics
/// If that does not hold.
pub fn connection_string(data: &[u8]) {
    let shown = |text: &str| {
        let options = PostgresOptions {
            ssl_mode: SslMode::Prefer,
            ssl_root_cert: None,
            pool_size: 1,
            body_group_bytes: 0,
            named_statements: None,
            apply_schema: true,
        };
        PostgresConfig::from_url(text, options).map(|config| config.to_string()).map_err(|error| error.to_string())
    };
    let text = String::from_utf8_lossy(data);
    let _taken_or_refused = shown(&text);
    let mut in_url = String::new();
    for &byte in data {
        let _ = match byte.is_ascii_alphanumeric() || b"@:/".contains(&byte) {
            true => write!(in_url, "{}", char::from(byte)),
            false => write!(in_url, "%{byte:02x}"),
        };
    }
    let in_list = text.replace('\\', "\\\\").replace('\'', "\\'");
    for whole in [
        format!("postgres://u:{in_url}@h:1/d?sslmode=require"),
        format!("postgres://u@h:1/d?password={in_url}"),
        format!("user=u password='{in_list}' host=h port=1 dbname=d"),
    ] {
        assert_eq!(shown(&whole).as_deref(), Ok("h:1/d as u"), "{whole}");
    }
}
