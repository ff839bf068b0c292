//! The facade's program, its environment, and the address at which it finds its broker.

use std::{
    env,
    ffi::OsStr,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    os::unix::process::CommandExt as _,
    path::{self, Path, PathBuf},
    process::{self, Command, Stdio},
};

use rustix::fs::{Access, access};

use super::ChildError;
use crate::{
    facade::{PARENT_URL_VARIABLE, PARENT_VARIABLE},
    serve::notify,
    settings::{self, Settings},
};

/// The running executable, even if its file has been replaced or removed.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// The program that is the facade.
#[derive(Debug)]
pub enum Binary {
    /// A file with `queen-kafka`.
    Separate(PathBuf),
    /// The broker's own executable, which was at this path at boot.
    Own(PathBuf),
}

impl Binary {
    /// Finds the program, if the settings ask for a child.
    ///
    /// # Errors
    /// [`ChildError::Binary`].
    pub fn find(settings: &Settings) -> Result<Option<Self>, ChildError> {
        if !settings.kafka.embedded {
            return Ok(None);
        }
        let own = env::current_exe().unwrap_or_else(|_| OWN_EXECUTABLE.into());
        let path = match &settings.facade.bin {
            // A bare name would be looked up in PATH.
            Some(bin) => path::absolute(bin).unwrap_or_else(|_| bin.into()),
            None => match own.with_file_name("queen-kafka") {
                beside if beside.is_file() => beside,
                _ => return Ok(Some(Self::Own(own))),
            },
        };
        let fault = if !path.is_file() {
            "is not a file"
        } else if access(&path, Access::EXEC_OK).is_err() {
            "is not executable"
        } else {
            return Ok(Some(Self::Separate(path)));
        };
        Err(ChildError::Binary { path, fault })
    }

    fn command(&self) -> Command {
        match self {
            Self::Separate(path) => Command::new(path),
            Self::Own(path) => {
                let mut command = Command::new(OWN_EXECUTABLE);
                command.arg0(path).arg("kafka");
                command
            }
        }
    }
}

/// How the facade is started, each time.
pub(super) struct Launch {
    binary: Binary,
    queen_url: String,
    /// Whether that is the broker's own listener, because no `QUEEN_URL` is set.
    is_loopback: bool,
    /// The grace period of a node of a cluster. It serves on for up to half of that, so it must not outlast SIGKILL.
    cluster_grace_ms: Option<u64>,
}

impl Launch {
    pub(super) fn new(binary: Binary, settings: &Settings, bound: SocketAddr) -> Self {
        let explicit = settings.facade.url.clone();
        let scheme = if settings.listen.tls().is_some() { "https" } else { "http" };
        let is_loopback = explicit.is_none();
        let queen_url = explicit.unwrap_or_else(|| format!("{scheme}://{}", reachable(bound, has_ipv6_loopback)));
        let grace_ms = settings.process.shutdown_grace_ms.min(settings.facade.shutdown_grace_ms);
        Self { binary, queen_url, is_loopback, cluster_grace_ms: settings.kafka.node_id.map(|_| grace_ms) }
    }

    pub(super) fn path(&self) -> &Path {
        let (Binary::Separate(path) | Binary::Own(path)) = &self.binary;
        path
    }

    /// The command, for a process group of its own.
    pub(super) fn command(&self) -> Command {
        let mut command = self.binary.command();
        command.env_clear().envs(env::vars_os().filter(|(name, _)| !is_withheld(name)));
        command.env(PARENT_VARIABLE, process::id().to_string());
        if self.is_loopback {
            command.env("QUEEN_URL", &self.queen_url).env(PARENT_URL_VARIABLE, &self.queen_url);
        }
        if let Some(grace_ms) = self.cluster_grace_ms {
            command.env("QUEEN_SHUTDOWN_GRACE_MS", grace_ms.to_string());
        }
        command.stdin(Stdio::null()).process_group(0);
        command
    }

    pub(super) fn log_start(&self, pid: u32) {
        tracing::info!(
            pid,
            bin = %self.path().display(),
            queen_url = %self.queen_url,
            queen_url_from = if self.is_loopback { "loopback (bound listener)" } else { "QUEEN_URL (explicit)" },
            "queen-kafka facade started (embedded)"
        );
    }
}

/// Whether the facade does not get a variable of the broker. Of the secrets and their files, it only gets its own
/// token. Only the broker speaks to the service manager.
fn is_withheld(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let name = settings::setting_of(&name);
    let is_secret = name.starts_with("QUEEN_ENCRYPTION_KEY")
        || name.starts_with("AWS_") && (name.contains("SECRET") || name.contains("TOKEN"))
        || settings::secret_names().any(|secret| secret == name);
    (is_secret && name != "QUEEN_TOKEN") || name == PARENT_URL_VARIABLE || notify::VARIABLES.contains(&name)
}

/// Where this machine reaches a listener that has bound this address.
pub(super) fn reachable(bound: SocketAddr, has_ipv6_loopback: impl FnOnce() -> bool) -> SocketAddr {
    let ip = match bound.ip().to_canonical() {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) if has_ipv6_loopback() => Ipv6Addr::LOCALHOST.into(),
        ip if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, bound.port())
}

/// A container may be able to bind `::`, and still have no `::1`.
pub(super) fn has_ipv6_loopback() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_reached_over_loopback_and_any_other_address_as_it_is() {
        for (bound, has_ipv6, expected) in [
            ("0.0.0.0:7", true, "127.0.0.1:7"),
            ("[::]:7", true, "[::1]:7"),
            ("[::]:7", false, "127.0.0.1:7"),
            ("[::ffff:0.0.0.0]:7", true, "127.0.0.1:7"),
            ("192.0.2.1:7", true, "192.0.2.1:7"),
            ("[2001:db8::1]:7", true, "[2001:db8::1]:7"),
        ] {
            assert_eq!(reachable(bound.parse().expect(bound), || has_ipv6).to_string(), expected);
        }
    }

    #[test]
    fn the_facade_gets_its_token_and_the_path_of_its_key_but_no_secret_of_the_broker() {
        let withheld = ["PG_PASSWORD", "JWT_SECRET", "QUEEN_ENCRYPTION_KEY", "QUEEN_SYNC_SECRET", "DATABASE_URL"];
        assert_eq!(withheld.map(|name| is_withheld(name.as_ref())), [true; 5]);
        assert_eq!(["QUEEN_OPERATOR_KEY", "QUEEN_OPERATOR_KEY_FILE"].map(|name| is_withheld(name.as_ref())), [true; 2]);
        assert_eq!(
            ["QUEEN_TOKEN", "QUEEN_URL", "QUEEN_KAFKA_TLS_KEY"].map(|name| is_withheld(name.as_ref())),
            [false; 3]
        );
    }
}
