//! Reserves ports for tests. The ports lie below the kernel's ephemeral range, so that no outgoing connection takes a
//! node's port while the node restarts.
//!
//! Test processes reserve a port by locking a file named after the port. The kernel releases the lock when the process
//! exits for any reason.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use rustix::fs::{FlockOperation, flock};
use tokio::net::TcpSocket;

/// The lowest port that tests may reserve.
const FIRST: u16 = 2_000;
/// The upper bound of the ports that tests may reserve. It is below a node's default ports. It is also below the ports
/// that `holdfast up --base-port 0` picks, because that command ignores the lock files and could take a reserved port.
const END: u16 = 7_400;

/// A port that no other test uses while this value lives.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _lock: File,
}

impl Port {
    /// The port number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }

    /// The port's loopback address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }
}

/// Reserves `count` free ports.
///
/// # Errors
/// Fails if fewer than `count` ports are free, or if the lock files cannot be created.
pub fn reserve(count: usize) -> anyhow::Result<Vec<Port>> {
    // Each user has a directory, because nobody else may write to the one that root has made.
    let user = rustix::process::getuid().as_raw();
    let dir = std::env::temp_dir().join(format!("holdfast-test-ports-{user}"));
    std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    let end = ephemeral_min().clamp(FIRST + 1000, END);
    let span = u32::from(end - FIRST);
    // Start at a different offset in each process, to avoid ports that were just used.
    let start = std::process::id().wrapping_mul(37) % span;
    let mut ports = Vec::with_capacity(count);
    for step in 0..span {
        if ports.len() == count {
            return Ok(ports);
        }
        let offset = u16::try_from((start + step) % span).expect("the span is one of ports");
        if let Some(port) = try_reserve(&dir, FIRST + offset)? {
            ports.push(port);
        }
    }
    bail!("no {count} free ports from {FIRST} to {end}")
}

fn try_reserve(dir: &std::path::Path, number: u16) -> anyhow::Result<Option<Port>> {
    let path: PathBuf = dir.join(number.to_string());
    let lock = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(false)
        .open(&path)
        .with_context(|| format!("open {}", path.display()))?;
    if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Ok(None);
    }
    Ok(is_free(number).context("make a socket")?.then_some(Port { number, _lock: lock }))
}

/// The probe does not listen. A process that another thread starts has a copy of the socket until its `exec`, and a
/// listening copy would block the port (socket(7), `SO_REUSEADDR`).
fn is_free(port: u16) -> io::Result<bool> {
    let probe = TcpSocket::new_v4()?;
    probe.set_reuseaddr(true)?;
    Ok(probe.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok())
}

/// The start of the kernel's ephemeral port range (ip(7), `ip_local_port_range`).
fn ephemeral_min() -> u16 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(32_768)
}
