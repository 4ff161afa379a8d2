//! Two name servers for a site, which the system's resolver asks in order. `nN.test` is machine N.

use std::io;

use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::{Site, TEST_HOST, address};

/// The last octets of the servers' addresses.
const SERVERS: [u8; 2] = [TEST_HOST - 1, TEST_HOST];
/// Runs a command with the resolver's files from the directory `$0`.
const ENTER: &str =
    "for f in resolv.conf nsswitch.conf; do mount --bind \"$0/$f\" /etc/$f; done; exec \"$@\"";
const HEADER_BYTES: usize = 12;

/// The running name servers. [`Router::pass_all`](super::Router::pass_all) ends their faults.
#[derive(Debug)]
pub struct NameServers<'a> {
    site: &'a Site,
    _tasks: JoinSet<io::Result<()>>,
}

impl<'a> NameServers<'a> {
    /// Starts the servers. Call this inside the site's test.
    pub async fn start(site: &'a Site) -> anyhow::Result<NameServers<'a>> {
        site.switch.ip(&format!("addr add {}/24 dev switch\n", address(SERVERS[0])))?;
        let mut tasks = JoinSet::new();
        for host in SERVERS {
            tasks.spawn(serve(UdpSocket::bind((address(host), 53)).await?));
        }
        let servers = SERVERS.map(|host| format!("nameserver {}\n", address(host)));
        std::fs::write(site.dir.path().join("resolv.conf"), servers.concat())?;
        std::fs::write(site.dir.path().join("nsswitch.conf"), "hosts: dns\n")?;
        Ok(NameServers { site, _tasks: tasks })
    }

    /// The words to put before a command, so that it asks only these servers.
    #[must_use]
    pub fn launcher(&self) -> Vec<String> {
        let dir = self.site.dir.path().to_string_lossy();
        let words = ["unshare", "--mount", "--propagation", "private", "sh", "-euc", ENTER, &dir];
        words.map(str::to_owned).into()
    }

    /// The first server ignores this machine, so each lookup takes the resolver's timeout of 5 s.
    pub fn slow_down(&self, machine: u8) -> anyhow::Result<()> {
        let rule = format!("ip saddr {} ip daddr {} drop\n", address(machine), address(SERVERS[0]));
        self.site.switch.filter("input", &rule)
    }

    /// Both servers refuse this machine.
    pub fn refuse(&self, machine: u8) -> anyhow::Result<()> {
        // Without an ICMP error, the resolver would wait for its timeout.
        self.site.switch.set_ipv4("icmp_ratemask", "0")?;
        let rule = format!("ip saddr {} udp dport 53 reject\n", address(machine));
        self.site.switch.filter("input", &rule)
    }
}

async fn serve(socket: UdpSocket) -> io::Result<()> {
    let mut query = [0; 512];
    loop {
        let (length, from) = socket.recv_from(&mut query).await?;
        if length > HEADER_BYTES {
            socket.send_to(&answer(&query[..length]), from).await?;
        }
    }
}

/// Answers a query with one question (RFC 1035, section 4.1). Only the machines' A records exist.
fn answer(query: &[u8]) -> Vec<u8> {
    let mut answer = query.to_vec();
    // A response from a recursive server, without an error.
    answer[2..4].copy_from_slice(&[0x81, 0x80]);
    if let [2, b'n', digit @ b'1'..=b'9', rest @ ..] = &query[HEADER_BYTES..]
        && rest == b"\x04test\0\0\x01\0\x01"
    {
        // One record: the question's name, type A, class IN, a ttl of 0, and four bytes.
        answer[7] = 1;
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        answer.extend(address(digit - b'0').octets());
    }
    answer
}
