//! No secret reaches a log or an error, whatever is wrong with the setting that has it.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use crate::common::{Certificates, cpus};
use queen_testing::{Process, eventually, short_or_long};

/// Valid in base64, in a URL and in the name of a file.
const MARKER: &str = "Zq7Marker9Xw";

/// Settings that take the path of a PEM file.
const FILE_SETTINGS: [&str; 8] = [
    "QUEEN_TLS_KEY",
    "QUEEN_TLS_CERT",
    "QUEEN_KAFKA_TLS_KEY",
    "QUEEN_KAFKA_TLS_CERT",
    "QUEEN_REMBUS_KEY",
    "QUEEN_PEER_TLS_CA",
    "JWT_PUBLIC_KEY",
    "PG_SSLROOTCERT",
];

/// What the broker prints until it listens or ends.
fn output(arguments: &[&str], settings: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_queen"));
    command.args(arguments).env_clear().stdin(Stdio::null()).env("QUEEN_DATA_DIR", directory.path());
    command.envs([
        ("PORT", "0"),
        ("QUEEN_BIND_ADDR", "127.0.0.1"),
        ("LOG_LEVEL", "trace"),
        ("QUEEN_DATA_CPUS", &cpus(1)),
    ]);
    let process = Process::start(command.envs(settings.iter().copied()), &directory.path().join("log"));
    eventually("the start or the end", || {
        (process.has_ended() || process.output().contains("listening on")).then_some(())
    });
    process.output()
}

fn assert_no_marker(output: &str, case: &str) {
    let bytes = |form: fn(u8) -> String, between| MARKER.bytes().map(form).collect::<Vec<_>>().join(between);
    let forms = [MARKER.to_owned(), bytes(|byte| byte.to_string(), ", "), bytes(|byte| format!("{byte:02x}"), "")];
    assert!(!output.is_empty(), "{case}");
    for form in forms {
        assert!(!output.to_lowercase().contains(&form.to_lowercase()), "{case}:\n{output}");
    }
}

/// A key with the marker, in each of the ways in which keys get damaged.
fn damaged_keys() -> [String; 5] {
    let key = format!("-----BEGIN PRIVATE KEY-----\n{MARKER}{MARKER}\n-----END PRIVATE KEY-----\n");
    [key.replace('\n', "\\n"), key.replace('\n', " "), key.replace('\n', ""), format!("MIIE{MARKER}/{MARKER}"), key]
}

/// What else has to be set for the broker to read the file of a setting. Nothing listens on port 1.
fn companions<'a>(name: &str, certificate: &'a str, key: &'a str) -> Vec<(&'static str, &'a str)> {
    match name {
        "JWT_PUBLIC_KEY" => vec![("JWT_ENABLED", "true")],
        "PG_SSLROOTCERT" => vec![("PG_HOST", "127.0.0.1"), ("PG_PORT", "1"), ("PG_SSLMODE", "verify-full")],
        "QUEEN_PEER_TLS_CA" => vec![("QUEEN_REMBUS_LINKS", "wss://127.0.0.1:1")],
        _ if name.starts_with("QUEEN_KAFKA") => vec![
            ("QUEEN_KAFKA", "true"),
            ("QUEEN_KAFKA_ADDR", "127.0.0.1:0"),
            ("QUEEN_KAFKA_ADVERTISED_ADDR", "127.0.0.1:1"),
            ("QUEEN_KAFKA_TLS_CERT", certificate),
            ("QUEEN_KAFKA_TLS_KEY", key),
        ],
        _ => vec![("QUEEN_TLS_CERT", certificate), ("QUEEN_TLS_KEY", key)],
    }
}

#[test]
fn a_key_is_not_shown_if_its_file_is_damaged_or_it_stands_in_place_of_a_path() {
    let (certificates, directory) = (Certificates::new(), tempfile::tempdir().unwrap());
    let [(_, certificate), (_, key)] = certificates.settings();
    let file = directory.path().join("key.pem");
    for (number, name) in FILE_SETTINGS.into_iter().enumerate() {
        // In the short form, each setting gets the key in one line, and one of the others.
        let is_tried = |(way, _): &(usize, String)| short_or_long([0, 1 + number % 4].contains(way), true);
        for (_, damaged) in damaged_keys().into_iter().enumerate().filter(is_tried) {
            fs::write(&file, &damaged).unwrap();
            for value in [file.to_str().unwrap(), &damaged] {
                let settings = [companions(name, &certificate, &key), vec![(name, value)]].concat();
                let printed = output(&[], &settings);
                assert_no_marker(&printed, &format!("{name} with {damaged:?}"));
                assert!(printed.contains(name), "{name} is not named:\n{printed}");
            }
            assert_no_marker(&output(&["--check-config"], &[(name, &damaged)]), name);
        }
    }
}

#[test]
fn a_wrong_secret_is_not_shown() {
    let plain = ["PG_PASSWORD", "QUEEN_SYNC_SECRET", "QUEEN_SYNC_SECRET_PREVIOUS", "QUEEN_REMBUS_PIN", "DATABASE_URL"];
    for name in plain.into_iter().chain(["JWT_SECRET", "JWT_SECRET_PREVIOUS", "JWT_PUBLIC_KEY"]) {
        // The first has the quotes and the carriage return that an env file leaves.
        let values = [format!("\"{MARKER}\"\r"), MARKER.to_owned(), format!("{MARKER}\u{fffd}")];
        for value in &values[..short_or_long(1, 3)] {
            for arguments in [&[][..], &["--check-config"]] {
                assert_no_marker(&output(arguments, &[(name, value), ("JWT_ENABLED", "true")]), name);
                assert_no_marker(&output(arguments, &[(name, value)]), name);
            }
        }
    }
}

#[test]
fn the_password_and_the_query_of_a_url_are_not_shown() {
    let with_urls = [("DATABASE_URL", "postgres"), ("JWT_JWKS_URL", "ftp"), ("QUEEN_REMBUS_LINKS", "ws")];
    for (name, scheme) in with_urls {
        for rest in ["app:M@127.0.0.1:1", "app:p@M@127.0.0.1:1", "app:M,M@127.0.0.1:1", "127.0.0.1:1/?password=M"] {
            let url = format!("{scheme}://{}", rest.replace('M', MARKER));
            for arguments in [&[][..], &["--check-config"]] {
                assert_no_marker(&output(arguments, &[(name, &url)]), &url);
            }
        }
    }
}

/// Gives a value to many settings at once, and again to those that were neither refused nor listed. Returns the ones
/// that never were.
fn check_together<'a>(names: &[&'a str], value: &str) -> Vec<&'a str> {
    let settings: Vec<_> = names.iter().map(|name| (*name, value)).collect();
    let printed = output(&["--check-config"], &settings);
    assert_no_marker(&printed, "many settings");
    let shown: Vec<_> =
        printed.lines().filter_map(|line| line.trim_start_matches("queen: ").split(['=', ':']).next()).collect();
    let rest: Vec<_> = names.iter().copied().filter(|name| !shown.contains(name)).collect();
    if rest.is_empty() || rest.len() == names.len() { rest } else { check_together(&rest, value) }
}

#[test]
fn a_key_or_a_password_is_not_shown_by_any_setting_that_gets_it_by_mistake() {
    let reference =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/settings.md")).unwrap();
    let names: Vec<_> = reference.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    assert!(names.len() > 90, "{names:?}");
    let [.., key] = damaged_keys();
    for value in [key, format!("postgres://app:{MARKER}@127.0.0.1:1/db")] {
        for name in short_or_long(&check_together(&names, &value), &names) {
            assert_no_marker(&output(&["--check-config"], &[(name, &value)]), name);
        }
        for argument in [value.clone(), format!("--secret={MARKER}")] {
            assert_no_marker(&output(&[&argument], &[]), "an argument");
        }
    }
}

#[test]
fn what_an_env_file_leaves_in_a_value_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let data = format!("{}/data\r", directory.path().display());
    let settings = [("QUEEN_DATA_DIR", &data[..]), ("JWT_SECRET", "\"a secret\"")];
    for arguments in [&[][..], &["--check-config"]] {
        let printed = output(arguments, &settings);
        assert!(printed.contains("QUEEN_DATA_DIR: the value has a carriage return"), "{printed}");
        assert!(printed.contains("JWT_SECRET: the value is in quotes"), "{printed}");
    }
    assert!(output(&[], &[("PORT", "6632\r")]).contains("the value has a carriage return"));
}

#[test]
fn files_with_a_byte_order_mark_are_read() {
    let certificates = Certificates::new();
    let [(_, certificate), (_, key)] = certificates.settings();
    let public_key = Path::new(&key).with_file_name("public.pem");
    fs::write(&public_key, include_str!("../../shards/lib/auth/tests/keys/p256-public.pem")).unwrap();
    let public_key = public_key.to_str().unwrap();
    for file in [&certificate, &key, public_key] {
        fs::write(file, format!("\u{feff}{}", fs::read_to_string(file).unwrap())).unwrap();
    }
    let mut settings = vec![("JWT_ENABLED", "true"), ("JWT_PUBLIC_KEY", public_key), ("QUEEN_REMBUS_KEY", &key)];
    settings.extend([
        ("QUEEN_TLS_CERT", &certificate[..]),
        ("QUEEN_TLS_KEY", &key),
        ("QUEEN_PEER_TLS_CA", &certificate),
    ]);
    settings.push(("QUEEN_REMBUS_LINKS", "wss://127.0.0.1:1"));
    let printed = output(&[], &settings);
    assert!(printed.contains("listening on"), "{printed}");
}
