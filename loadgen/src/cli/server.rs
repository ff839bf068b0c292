//! The resource usage of the server on this machine: finds its processes, and reads their CPU time and memory from
//! /proc.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::machine::{field, kib_in_bytes};
use crate::plan::{Address, Target};

/// The resource usage of a server during a run, as in reports.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct ServerUse {
    /// User and system time per message, or per round trip for request-reply; `None` if no message arrived, or a
    /// process has ended.
    pub cpu_us_per_message: Option<f64>,
    /// Resident memory at the end of the measured part.
    pub rss_bytes: u64,
    /// The peak of resident memory since the start of the server.
    pub peak_rss_bytes: u64,
}

/// The resource usage of the server and of its PostgreSQL during a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunUsage {
    /// `None` if the process of the server is unknown.
    pub server: Option<ServerUse>,
    /// `None` if no PostgreSQL was named.
    pub postgres: Option<ServerUse>,
}

/// The processes of a server on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    /// Exactly these processes.
    Processes(Vec<u32>),
    /// This process with all its children, including those that have ended and been waited for. For a PostgreSQL: its
    /// postmaster.
    Family(u32),
}

/// The total usage of a server up to a point in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    cpu: Duration,
    rss_bytes: u64,
    peak_rss_bytes: u64,
    /// Whether a process has ended, and its CPU time is missing.
    is_partial: bool,
}

impl Server {
    /// The server with these processes.
    ///
    /// # Errors
    ///
    /// The id of a process that does not exist.
    pub fn named(pids: &[u32]) -> Result<Self, u32> {
        match pids.iter().find(|pid| Usage::of_process(**pid).is_none()) {
            Some(pid) => Err(*pid),
            None => Ok(Self::Processes(pids.to_vec())),
        }
    }

    /// The server with this process and its children.
    ///
    /// # Errors
    ///
    /// The id, if the process does not exist.
    pub fn family_of(pid: u32) -> Result<Self, u32> {
        Usage::of_process(pid).map(|_| Self::Family(pid)).ok_or(pid)
    }

    /// The processes of all these brokers. `None` unless each is found.
    pub fn of_brokers(brokers: &[Target]) -> Option<Self> {
        let mut all = Vec::new();
        for broker in brokers {
            let server = match &broker.address {
                Address::Tcp(address) => Self::listening_at(*address),
                Address::Unix(path) => Self::behind(path),
            };
            let Self::Processes(pids) = server? else { return None };
            all.extend(pids);
        }
        all.sort_unstable();
        all.dedup();
        Some(Self::Processes(all))
    }

    /// The server that listens at `address`. `None` if that is on another machine, or if this process lacks the
    /// permission.
    pub fn listening_at(address: SocketAddr) -> Option<Self> {
        if !is_local(address.ip()) {
            return None;
        }
        let inodes: Vec<_> = ["/proc/net/tcp", "/proc/net/tcp6"]
            .iter()
            .filter_map(|table| fs::read_to_string(table).ok())
            .flat_map(|table| listening_inodes(&table, address.port()))
            .collect();
        let links: Vec<_> = inodes.iter().map(|inode| format!("socket:[{inode}]")).collect();
        // The open files of other users are not visible.
        let mut pids: Vec<_> = processes().filter(|pid| holds_any(*pid, &links).unwrap_or(false)).collect();
        pids.sort_unstable();
        (!pids.is_empty()).then_some(Self::Processes(pids))
    }

    /// The server that listens on a Unix socket. `None` if it is in another namespace.
    pub fn behind(path: &std::path::Path) -> Option<Self> {
        let peer = rustix::net::sockopt::socket_peercred(std::os::unix::net::UnixStream::connect(path).ok()?).ok()?;
        Self::named(&[peer.pid.as_raw_pid().cast_unsigned()]).ok()
    }

    /// Its usage so far. Processes that have ended do not count.
    pub fn usage(&self) -> Usage {
        match self {
            Self::Processes(pids) => {
                let ended = Usage { is_partial: true, ..Usage::default() };
                sum(pids.iter().map(|pid| Usage::of_process(*pid).unwrap_or(ended)))
            }
            Self::Family(parent) => {
                let is_member =
                    |pid: &u32| *pid == *parent || Stat::of(*pid).is_some_and(|stat| stat.parent == *parent);
                sum(processes().filter(is_member).filter_map(Usage::with_ended_children))
            }
        }
    }
}

/// The sum for several processes. Shared memory counts once for each.
fn sum(usages: impl Iterator<Item = Usage>) -> Usage {
    usages.fold(Usage::default(), |sum, one| Usage {
        cpu: sum.cpu + one.cpu,
        rss_bytes: sum.rss_bytes + one.rss_bytes,
        peak_rss_bytes: sum.peak_rss_bytes + one.peak_rss_bytes,
        is_partial: sum.is_partial || one.is_partial,
    })
}

impl Usage {
    /// The usage between `start` and this moment, during which `messages` were processed.
    pub fn since(&self, start: &Self, messages: u64) -> ServerUse {
        let cpu_us = self.cpu.saturating_sub(start.cpu).as_secs_f64() * 1e6;
        ServerUse {
            cpu_us_per_message: (messages > 0 && self.is_partial == start.is_partial).then(|| cpu_us / messages as f64),
            rss_bytes: self.rss_bytes,
            peak_rss_bytes: self.peak_rss_bytes,
        }
    }

    fn of_process(pid: u32) -> Option<Self> {
        let directory = Path::new("/proc").join(pid.to_string());
        let status = fs::read_to_string(directory.join("status")).ok()?;
        let bytes = |name| field(&status, name).and_then(kib_in_bytes).unwrap_or(0);
        Some(Self {
            cpu: Stat::of(pid)?.cpu,
            rss_bytes: bytes("VmRSS"),
            peak_rss_bytes: bytes("VmHWM"),
            is_partial: false,
        })
    }

    /// The usage of a process, including the CPU time of children that it has waited for.
    fn with_ended_children(pid: u32) -> Option<Self> {
        let usage = Self::of_process(pid)?;
        let stat = Stat::of(pid)?;
        Some(Self { cpu: stat.cpu + stat.ended_children, ..usage })
    }
}

/// Fields of /proc/PID/stat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    parent: u32,
    /// User and system time.
    cpu: Duration,
    /// The same for children that have ended and been waited for.
    ended_children: Duration,
}

impl Stat {
    fn of(pid: u32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        // The name of the program is in parentheses and can contain any byte. The fields after it contain no blanks.
        // The parent is the second of them; utime, stime, cutime and cstime are the 12th to the 15th.
        let (_, fields) = stat.rsplit_once(')')?;
        let fields: Vec<_> = fields.split_ascii_whitespace().collect();
        let ticks = |field: usize| fields.get(field)?.parse::<u64>().ok();
        let time = |ticks: u64| Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64);
        Some(Self {
            parent: fields.get(1)?.parse().ok()?,
            cpu: time(ticks(11)? + ticks(12)?),
            ended_children: time(ticks(13)? + ticks(14)?),
        })
    }
}

/// Whether an address belongs to this machine: only such addresses can be bound.
fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

/// The inodes of the sockets that listen on `port`, from /proc/net/tcp or tcp6.
fn listening_inodes(table: &str, port: u16) -> Vec<u64> {
    const LISTEN: &str = "0A";
    let rows = table.lines().skip(1).filter_map(|line| {
        let mut columns = line.split_ascii_whitespace().skip(1);
        let (_, port_hex) = columns.next()?.rsplit_once(':')?;
        let state = columns.nth(1)?;
        let inode = columns.nth(5)?.parse().ok()?;
        (state == LISTEN && u16::from_str_radix(port_hex, 16) == Ok(port)).then_some(inode)
    });
    rows.collect()
}

fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

fn holds_any(pid: u32, links: &[String]) -> io::Result<bool> {
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // A descriptor may be closed between the two calls.
        let Ok(link) = fs::read_link(entry?.path()) else { continue };
        if links.iter().any(|socket| link.as_os_str() == socket.as_str()) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::TcpListener,
        process::{self, Stdio},
        sync::Mutex,
        thread,
        time::Instant,
    };

    use queen_testing::free_port;

    use super::*;

    /// A child that is being started has all sockets of this process for a moment.
    static CHILDREN: Mutex<()> = Mutex::new(());

    #[test]
    fn the_process_that_listens_is_found() {
        let _alone = CHILDREN.lock();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server::listening_at(listener.local_addr().unwrap()).unwrap();
        assert_eq!(server, Server::Processes(vec![process::id()]));
        let usage = server.usage();
        assert!(usage.rss_bytes > 100_000 && usage.peak_rss_bytes >= usage.rss_bytes, "{usage:?}");
    }

    #[test]
    fn no_server_is_found_without_a_listener_or_on_another_machine() {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        assert!(Server::listening_at(address).is_none());
        assert!(Server::listening_at("192.0.2.1:80".parse().unwrap()).is_none());
    }

    #[test]
    fn cpu_time_grows_with_work() {
        let server = Server::named(&[process::id()]).unwrap();
        let start = server.usage();
        let began = Instant::now();
        // Until the kernel has counted at least five ticks, however busy the machine is.
        while server.usage().cpu < start.cpu + Duration::from_millis(50) && began.elapsed() < Duration::from_secs(60) {
            std::hint::spin_loop();
        }
        let used = server.usage().since(&start, 1000);
        assert!(used.cpu_us_per_message.unwrap() >= 50.0, "{used:?}");
        assert_eq!(server.usage().since(&start, 0).cpu_us_per_message, None);
    }

    #[test]
    fn an_error_names_the_missing_process() {
        assert_eq!(Server::named(&[process::id(), u32::MAX]).unwrap_err(), u32::MAX);
    }

    #[test]
    fn the_name_of_a_program_can_contain_anything() {
        let ticks = rustix::param::clock_ticks_per_second();
        let stat = format!("7 (a) b (c)) S 3 1 1 0 -1 0 0 0 0 0 {ticks} {ticks} {ticks} 0 20 0");
        let expected = Stat { parent: 3, cpu: Duration::from_secs(2), ended_children: Duration::from_secs(1) };
        assert_eq!(Stat::parse(&stat), Some(expected));
    }

    #[test]
    fn a_child_counts_while_it_runs_and_after_it_has_ended() {
        let _alone = CHILDREN.lock();
        // The parent is a shell that only waits: this process has other tests, and its own time moves between readings.
        let script = "while :; do :; done & read line; kill $!; wait; echo ended; read line";
        let mut shell = process::Command::new("sh");
        let mut shell = shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let family = Server::family_of(shell.id()).unwrap();
        let (began, work) = (Instant::now(), Duration::from_millis(100));
        while family.usage().cpu < work && began.elapsed() < Duration::from_secs(60) {
            thread::sleep(Duration::from_millis(5));
        }
        let running = family.usage().cpu;
        writeln!(shell.stdin.as_mut().unwrap()).unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0; b"ended\n".len()]).unwrap();
        let ended = family.usage().cpu;
        shell.wait().unwrap();
        assert!(running >= work, "{running:?} while the child runs");
        assert!(ended >= work, "{ended:?} after the child has ended");
    }
}
