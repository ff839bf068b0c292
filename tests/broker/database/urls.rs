//! Connection strings that psql takes, and what the log shows of wrong ones.

use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tempfile::TempDir;

use super::{own_server::OwnServer, port_of, push, refused, refused_start, relay::Relay};
use crate::common::{Broker, Certificates, Database};

fn assert_works(url: &str) {
    assert_works_with(&[("DATABASE_URL", url)]);
}

fn assert_works_with(settings: &[(&str, &str)]) {
    let broker = Broker::start_unhealthy(settings);
    broker.wait_for_log("connected to PostgreSQL");
    broker.wait_until_healthy();
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
}

fn assert_fails_with(url: &str, reason: &str) {
    let broker = Broker::start_unhealthy(&[("DATABASE_URL", url)]);
    broker.wait_for_log("is unavailable");
    broker.wait_for_log(reason);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn forms_and_parameters_of_libpq_work() {
    let database = Database::new();
    let (port, name) = (port_of(&database), &database.name);
    assert_works(&format!("postgres://queen:secret@127.0.0.1/{name}?port={port}&target_session_attrs=primary"));
    assert_works(&format!("hostaddr=127.0.0.1 port = '{port}' user=queen password=secret dbname={name}"));
    let broker = Broker::start(&[("DATABASE_URL", &format!("{}?application_name=shop&sslmode=allow", database.url))]);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
    let named = "SELECT DISTINCT ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)
        WHERE application_name = 'queen commit (shop)'";
    assert_eq!(database.sql(named), "f");
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_password_may_have_at_signs() {
    let database = Database::new();
    let app = database.as_new_role();
    database.sql(&format!("GRANT CREATE ON DATABASE {0} TO {0}; ALTER ROLE {0} PASSWORD 'p@ssword'", app.name));
    let broker = Broker::start(&[("DATABASE_URL", &app.url.replace(":secret@", ":p@ssword@"))]);
    assert!(!broker.log().contains("ssword"), "{}", broker.log());
}

#[test]
fn a_refusal_names_the_parameter_and_shows_no_secret() {
    let key = "-----BEGIN PRIVATE KEY-----\nMARKER\n-----END PRIVATE KEY-----\n";
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("one-line.pem");
    fs::write(&file, key.replace('\n', "\\n")).expect("a file");
    let (file, certificates) = (file.display(), Certificates::new());
    let own = certificates.authority_file();
    let (port, own) = (Relay::silent().port.to_string(), own.display());
    let url = &*format!("postgres://app:MARKER@127.0.0.1:{port}/d");
    for (name, value, named) in [
        ("DATABASE_URL", format!("{url}?gssencmode=require"), "gssencmode"),
        ("DATABASE_URL", format!("{url}?sslpassword=MARKER"), "sslpassword"),
        ("DATABASE_URL", format!("{url}?sslcert={own}&sslkey={file}"), "sslkey"),
        ("DATABASE_URL", format!("{url}?sslcert={own}&sslkey=MARKER"), "sslkey"),
        ("DATABASE_URL", format!("{url}?sslmode=verify-ca&sslrootcert={file}"), "sslrootcert"),
        ("DATABASE_URL", "host=127.0.0.1;password=MARKER".into(), "host"),
        ("PG_HOST", url.into(), "PG_HOST"),
        ("PG_HOST", "app:MARKER@127.0.0.1".into(), "PG_HOST"),
        ("PG_USER", "app:MARKER".into(), "PG_USER"),
        ("PG_DATABASE", url.into(), "PG_DATABASE"),
        ("PG_DATABASE", "dbname=d password=MARKER".into(), "PG_DATABASE"),
        ("PG_PORT", url.into(), "PG_PORT"),
        ("PG_SSLMODE", url.into(), "PG_SSLMODE"),
        ("PG_SSLROOTCERT", key.into(), "PG_SSLROOTCERT"),
    ] {
        let others = [("PG_HOST", "127.0.0.1"), ("PG_PORT", &*port), ("PG_SSLMODE", "verify-ca")];
        let others = others.into_iter().filter(|_| name != "DATABASE_URL");
        // Only a start opens files.
        let arguments =
            if value.contains("sslkey") || value.contains("sslroot") { &[][..] } else { &["--check-config"] };
        let output = refused(arguments, &others.chain([(name, &*value)]).collect::<Vec<_>>());
        assert!(output.contains(named), "{name}={value}: {output}");
        assert!(!output.contains("MARKER") && !output.contains("77, 65, 82"), "{name}={value}: {output}");
    }
}

/// PostgreSQL 15 does not take a handshake without its own request, so a proxy ends TLS here, as those of clouds do.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_direct_handshake_asks_for_the_protocol_of_postgresql() {
    let (database, certificates) = (Database::new(), Certificates::new());
    let [(_, chain), (_, key)] = certificates.settings();
    let chain = vec![CertificateDer::from_pem_file(chain).expect("a certificate")];
    let config = ServerConfig::builder_with_provider(queen_trust::provider());
    let config = config.with_safe_default_protocol_versions().expect("TLS").with_no_client_auth();
    let mut config = config.with_single_cert(chain, PrivateKeyDer::from_pem_file(key).expect("a key")).expect("a pair");
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let (proxy, server, config) = (listener.local_addr().expect("a port"), port_of(&database), Arc::new(config));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let session = ServerConnection::new(Arc::clone(&config)).expect("a session");
            thread::spawn(move || end_tls(StreamOwned::new(session, client), server));
        }
    });
    let url = database.url.replace(database.address(), &proxy.to_string());
    let roots = certificates.authority_file();
    let url = format!("{url}?sslnegotiation=direct&sslrootcert=system");
    assert_works_with(&[("DATABASE_URL", &url), ("SSL_CERT_FILE", roots.to_str().expect("UTF-8"))]);
}

fn end_tls(mut client: StreamOwned<ServerConnection, TcpStream>, port: u16) -> std::io::Result<()> {
    client.conn.complete_io(&mut client.sock)?;
    assert_eq!(client.conn.alpn_protocol(), Some(&b"postgresql"[..]));
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    for socket in [&client.sock, &server] {
        socket.set_read_timeout(Some(Duration::from_millis(1)))?;
        socket.set_nodelay(true)?;
    }
    let mut buffer = [0; 16 * 1024];
    let mut pass_on = |from: &mut dyn Read, to: &mut dyn Write| match from.read(&mut buffer) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Ok(count) => to.write_all(&buffer[..count]),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
    };
    loop {
        pass_on(&mut client, &mut server)?;
        pass_on(&mut server, &mut client)?;
    }
}

/// A server with TLS, and certificates as PostgreSQL's manual has people make them. `root` is self-signed, `old` and
/// `client` are X.509 version 1, and `plain` is version 3. None has another name than its common name.
struct Encrypted {
    server: OwnServer,
    dir: TempDir,
}

impl Encrypted {
    fn start() -> Self {
        let dir = TempDir::new().expect("a directory");
        let script = "new='openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
            $new -x509 -sha384 -subj /O=root/CN=localhost -keyout root.key -out root.crt
            issue() { $new -subj /CN=$2 -keyout $1.key | openssl x509 -req -CA root.crt -CAkey root.key -out $1.crt $3; }
            echo basicConstraints=CA:FALSE >plain.ext
            issue old localhost; issue client app; issue plain localhost '-extfile plain.ext'";
        let made = Command::new("sh").args(["-ec", script]).current_dir(&dir).output().expect("sh runs");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let this = Self { server: OwnServer::primary(), dir };
        this.server.sql("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'secret'");
        this.server.write("root.crt", &fs::read(this.file("root.crt")).expect("a file"));
        this.server.configure("ssl_ca_file", "root.crt");
        this
    }

    /// Restarts the server with one of the certificates, and with one rule for the role `app`.
    fn serve(&self, certificate: &str, kind: &str, method: &str) {
        for extension in ["crt", "key"] {
            let content = fs::read(self.file(&format!("{certificate}.{extension}"))).expect("a file");
            self.server.write(&format!("server.{extension}"), &content);
        }
        let rules = format!("host all postgres 127.0.0.1/32 trust\n{kind} all app 127.0.0.1/32 {method}\n");
        self.server.write("pg_hba.conf", rules.as_bytes());
        self.server.sql("ALTER SYSTEM SET ssl = on");
        self.server.stop("fast");
        self.server.start();
    }

    fn file(&self, name: &str) -> String {
        Path::join(self.dir.path(), name).display().to_string()
    }

    fn url(&self, host: &str, query: &str) -> String {
        format!("postgres://app:secret@{host}:{}/postgres?hostaddr=127.0.0.1&{query}", self.server.port)
    }
}

#[test]
#[ignore = "needs PostgreSQL and OpenSSL: ./test --all"]
fn logins_follow_the_rules_of_the_server() {
    let tls = Encrypted::start();
    tls.serve("root", "hostssl", "scram-sha-256");
    assert_works(&tls.url("localhost", "sslmode=require&channel_binding=require"));
    assert_works(&tls.url("localhost", "sslmode=allow"));
    tls.serve("plain", "hostnossl", "scram-sha-256");
    assert_works(&tls.url("localhost", "sslmode=prefer"));
    assert_fails_with(&tls.url("localhost", "sslmode=require"), "pg_hba.conf");
    assert_fails_with(&tls.url("localhost", "channel_binding=require"), "channel binding");
    tls.serve("plain", "hostssl", "cert");
    assert_works(
        &tls.url("localhost", &format!("sslcert={}&sslkey={}", tls.file("client.crt"), tls.file("client.key"))),
    );
    let mismatch = format!("sslcert={}&sslkey={}", tls.file("client.crt"), tls.file("old.key"));
    assert!(refused_start(&[("DATABASE_URL", &tls.url("localhost", &mismatch))]).contains("does not hold the key"));
}

#[test]
#[ignore = "needs PostgreSQL and OpenSSL: ./test --all"]
fn certificates_that_psql_takes_work_or_the_log_says_how_to_make_one_that_does() {
    let tls = Encrypted::start();
    let verified = |host, root: &str| tls.url(host, &format!("sslmode=verify-full&sslrootcert={}", tls.file(root)));
    for certificate in ["root", "plain"] {
        tls.serve(certificate, "hostssl", "trust");
        assert_works(&verified("localhost", "root.crt"));
        assert_fails_with(&verified("127.0.0.1", "root.crt"), "a name that is in the certificate");
    }
    assert_fails_with(&verified("localhost", "old.crt"), "the certificate of its issuer");
    tls.serve("old", "hostssl", "trust");
    assert_works(&verified("localhost", "old.crt"));
    // From version 3.2 on, OpenSSL makes no certificates of version 1.
    let shown = Command::new("openssl").args(["x509", "-text", "-in", &tls.file("old.crt")]).output().expect("it runs");
    match String::from_utf8_lossy(&shown.stdout).contains("Version: 1 ") {
        true => assert_fails_with(&verified("localhost", "root.crt"), "-extfile"),
        false => assert_works(&verified("localhost", "root.crt")),
    }
}
