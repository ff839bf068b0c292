//! Names and ports that no other test uses.

use std::{
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

/// Ports for servers. They are outside the range that the system uses for outgoing connections. Otherwise one of those
/// could take a port before its server listens, or while the server is down.
const PORTS: Range<u16> = 20_000..32_000;

/// A name that starts with `stem` and that this process has not used before.
pub fn unique(stem: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{stem}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A port that is not in use. This process does not return it again until it has tried all others.
///
/// # Panics
/// If every port is in use.
pub fn free_port() -> u16 {
    static TRIED: AtomicUsize = AtomicUsize::new(0);
    // Each process begins at another port.
    let first = std::process::id() as usize * 131;
    let mut candidates = PORTS.map(|_| {
        let next = first + TRIED.fetch_add(1, Ordering::Relaxed);
        PORTS.start + (next % PORTS.len()) as u16
    });
    candidates.find(|&port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()).expect("a free port")
}
