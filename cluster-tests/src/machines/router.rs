//! Routes the packets between a site's machines, so that a test can filter, slow and delay them below TCP.
//!
//! The test's own connections end at the router, so no fault touches them.
//! Needs `nft` (nftables), `tc` and Python. It does without netem, which some kernels lack.

use std::fs::File;
use std::io::{self, Write as _};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Site, TEST_HOST, address};

/// Turns standard input into the named tun device: `TUNSETIFF` with `IFF_TUN | IFF_NO_PI` (linux/if_tun.h). A script
/// makes the ioctl so that this crate needs no `unsafe` code.
const ATTACH_PYTHON: &str = "\
import fcntl, struct, sys
fcntl.ioctl(0, 0x400454CA, struct.pack('16sH22x', sys.argv[1].encode(), 0x1001))";
/// The MTU of all links.
const PACKET_BYTES_MAX: usize = 1500;
/// How many packets an uplink delays at once: over a second's worth at 100 Mbit/s.
const DELAYED_PACKETS_MAX: usize = 10_000;

/// A site's router. Create and use it inside the site's test.
#[derive(Debug)]
pub struct Router<'a> {
    site: &'a Site,
    relays: JoinSet<io::Result<()>>,
}

/// What happens to the packets that one machine sends.
#[derive(Clone, Copy, Debug)]
pub struct Uplink {
    /// The rate, which all receivers share.
    pub kbit_per_second: u32,
    /// The queue holds what that rate sends in this time, plus 16 KiB (tc-tbf(8)). Further packets are lost.
    pub queue: Duration,
    /// How long each packet then travels.
    pub delay: Duration,
}

impl<'a> Router<'a> {
    /// Puts a router between all machines. Call this before they open connections.
    pub fn between(site: &'a Site) -> anyhow::Result<Router<'a>> {
        site.switch.set_ipv4("ip_forward", "1")?;
        for device in ["all", "default", "switch"] {
            site.switch.set_ipv4(&format!("conf/{device}/send_redirects"), "0")?;
            site.switch.set_ipv4(&format!("conf/{device}/rp_filter"), "0")?;
        }
        for machine in site.machines() {
            machine.send_single_packets()?;
            // Like CUBIC, the usual default, Reno slows down on loss. Every kernel offers it to a namespace.
            machine.namespace().set_ipv4("tcp_congestion_control", "reno")?;
            let route = format!("route add {}/25 via {}\n", address(0), address(TEST_HOST));
            machine.namespace().ip(&route)?;
        }
        Ok(Router { site, relays: JoinSet::new() })
    }

    /// Applies nft(8) rules to the packets on these paths, each a pair of a sending and a receiving machine.
    pub fn filter(&self, paths: &[(u8, u8)], rules: &[&str]) -> anyhow::Result<()> {
        let path = |&(from, to): &(u8, u8)| format!("{} . {}", address(from), address(to));
        let paths = paths.iter().map(path).collect::<Vec<_>>().join(", ");
        // A packet that returns from an uplink has been filtered already.
        let rule = |rule| format!("iif switch ip saddr . ip daddr {{ {paths} }} {rule}\n");
        self.site.switch.filter("forward", &rules.iter().map(rule).collect::<String>())
    }

    /// Removes all rules, including those of the name servers. Uplinks stay.
    pub fn pass_all(&self) -> anyhow::Result<()> {
        self.site.switch.nft("flush ruleset\n")
    }

    /// Sends the packets on these paths through an uplink for each sender. Works once.
    pub fn shape(&mut self, paths: &[(u8, u8)], uplink: Uplink) -> anyhow::Result<()> {
        self.shape_for(paths, uplink, |from, _| from)
    }

    /// Like [`Router::shape`], but each receiver has such a link.
    pub fn shape_inbound(&mut self, paths: &[(u8, u8)], link: Uplink) -> anyhow::Result<()> {
        self.shape_for(paths, link, |_, to| to)
    }

    fn shape_for(
        &mut self,
        paths: &[(u8, u8)],
        uplink: Uplink,
        owner: fn(u8, u8) -> u8,
    ) -> anyhow::Result<()> {
        let (rate, queue) = (uplink.kbit_per_second, uplink.queue.as_millis());
        for machine in self.site.machines() {
            let (table, name) = (machine.number(), format!("uplink{}", machine.number()));
            self.relays.spawn(relay(tun(&name)?, uplink.delay));
            self.site.switch.ip(&format!(
                "link set {name} txqueuelen {DELAYED_PACKETS_MAX} up\n\
                 route add default dev {name} table {table}\n"
            ))?;
            self.site.switch.tc(&format!(
                "qdisc add dev {name} root tbf rate {rate}kbit burst 16kb latency {queue}ms\n"
            ))?;
        }
        let rule = |&(from, to): &(u8, u8)| {
            let table = owner(from, to);
            format!(
                "rule add iif switch from {} to {} lookup {table}\n",
                address(from),
                address(to)
            )
        };
        self.site.switch.ip(&paths.iter().map(rule).collect::<String>())
    }

    /// Fails if an uplink has broken down. Its packets would then pass at full speed.
    pub fn check(&mut self) -> anyhow::Result<()> {
        self.relays.try_join_next().map_or(Ok(()), |ended| ended?.context("relay packets"))
    }
}

/// Creates a tun device in this thread's namespace. It exists until the file is closed.
fn tun(name: &str) -> anyhow::Result<File> {
    let opened = File::options().read(true).write(true).open("/dev/net/tun");
    let device = opened.context("open /dev/net/tun")?;
    let mut python = Command::new("python3");
    python.args(["-S", "-c", ATTACH_PYTHON, name]).stdin(device.try_clone()?);
    ensure!(python.status().context("run python3")?.success(), "create the device {name}");
    rustix::io::ioctl_fionbio(&device, true)?;
    Ok(device)
}

/// Hands each packet back to the router after the delay.
async fn relay(mut device: File, delay: Duration) -> io::Result<()> {
    // tokio's pipes wait for any non-blocking file.
    let reader = pipe::Receiver::from_file_unchecked(device.try_clone()?)?;
    let (taken, mut delayed) = mpsc::channel(DELAYED_PACKETS_MAX);
    let take = async {
        loop {
            let mut packet = vec![0; PACKET_BYTES_MAX];
            reader.readable().await?;
            match reader.try_read(&mut packet) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                length => packet.truncate(length?),
            }
            taken.send((Instant::now() + delay, packet)).await.map_err(io::Error::other)?;
        }
    };
    let hand_back = async {
        while let Some((due, packet)) = delayed.recv().await {
            tokio::time::sleep_until(due).await;
            device.write_all(&packet)?;
        }
        Ok(())
    };
    tokio::select! {
        failed = take => failed,
        failed = hand_back => failed,
    }
}
