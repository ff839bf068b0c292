//! Encrypted connections, and which certificates of the server are accepted.

use std::process::Command;

use super::{connections::CONNECTIONS, push};
use crate::common::{Broker, Certificates, Database, eventually};

/// `openssl x509 -req` makes certificates of X.509 version 1, which the TLS library cannot parse.
#[test]
#[ignore = "needs PostgreSQL and OpenSSL: ./test --all"]
fn any_server_certificate_is_accepted_without_a_root_certificate_in_the_settings() {
    let database = Database::new();
    let certificate = database.sql("SHOW ssl_cert_file");
    let tls = certificate.strip_suffix("/server.crt").expect("the script's name for it");
    // Overwritten in place, so that the files keep their owner. The other tests of this process do not depend on them.
    shell(&format!(
        "cd {tls} && openssl req -new -nodes -newkey rsa:2048 -subj /CN=localhost -keyout v1.key -out v1.csr \
         && openssl x509 -req -in v1.csr -signkey v1.key -days 2 -out v1.crt \
         && cat v1.key >server.key && cat v1.crt >server.crt"
    ));
    for version in ["TLSv1.2", "TLSv1.3"] {
        database.sql(&format!("ALTER SYSTEM SET ssl_max_protocol_version = '{version}'"));
        database.sql("SELECT pg_reload_conf()");
        let server = database.address();
        eventually("the new certificate", || {
            let shown =
                format!("openssl s_client -starttls postgres -connect {server} </dev/null | openssl x509 -text");
            let (shown, protocol) = (shell(&shown), database.sql("SHOW ssl_max_protocol_version"));
            (shown.contains("Version: 1 ") && protocol == version).then_some(())
        });
        for mode in ["prefer", "require"] {
            let broker = Broker::start(&[("DATABASE_URL", &database.url), ("PG_SSLMODE", mode)]);
            assert_eq!(push(&mut broker.connect(), "q").status, 201);
            let encrypted = database.sql(&format!("{CONNECTIONS} AND ssl AND version = '{version}'"));
            assert_ne!(encrypted, "0", "{mode}");
        }
    }
    // With a root certificate in the settings the server's certificate is verified.
    let other = Certificates::new();
    let certificate = other.authority_file().display().to_string();
    for mode in ["require", "verify-ca"] {
        let settings = [("DATABASE_URL", &*database.url), ("PG_SSLMODE", mode), ("PG_SSLROOTCERT", &certificate)];
        let broker = Broker::start_unhealthy(&settings);
        eventually("a degraded broker", || (broker.connect().health() == "degraded").then_some(()));
        broker.wait_for_log("certificate");
    }
}

fn shell(command: &str) -> String {
    let output = Command::new("sh").args(["-c", command]).output().expect("sh runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
