//! Asks the kernel which user owns a TCP socket of this network namespace. See sock_diag(7).
//!
//! It needs no privilege. The kernel answers while it takes the request, so no call waits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Mutex;

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use crate::runtime::locked;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// The index of the loopback interface in every network namespace. With it, the kernel also finds a socket that is bound
/// to that interface.
const LOOPBACK_INDEX: u32 = 1;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The size of `nlmsghdr` and `inet_diag_msg`. The attributes that follow are cut off.
const ANSWER_BYTES: usize = 88;
/// Offsets in an answer: `nlmsg_type`, then either the `error` of `nlmsgerr` or three fields of `inet_diag_msg`.
const TYPE_AT: usize = 4;
const ERROR_AT: usize = 16;
const REMOTE_PORT_AT: usize = 22;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// A netlink socket. It stays open after its first use, so that a process without free descriptors still gets answers.
#[derive(Default)]
pub(super) struct SockDiag(Mutex<Option<OwnedFd>>);

impl SockDiag {
    /// The owner of the socket at `local` that is connected to `remote`; port 0 in `remote` asks for a listener. `None`
    /// if no process has such a socket open.
    pub(super) fn owner(&self, local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
        let answer = self.exchange(&request(local, remote))?;
        let half = |at: usize| [answer[at], answer[at + 1]];
        let word = |at: usize| [answer[at], answer[at + 1], answer[at + 2], answer[at + 3]];
        if u16::from_ne_bytes(half(TYPE_AT)) == NLMSG_ERROR {
            let error = Errno::from_raw_os_error(-i32::from_ne_bytes(word(ERROR_AT)));
            return if error == Errno::NOENT { Ok(None) } else { Err(error.into()) };
        }
        // Without a match, the kernel answers with a listener at `local`, if there is one.
        let is_match = u16::from_be_bytes(half(REMOTE_PORT_AT)) == remote.port();
        // A closed socket has no inode, and shows as root's.
        let is_open = word(INODE_AT) != [0; 4];
        Ok((is_match && is_open).then(|| u32::from_ne_bytes(word(UID_AT))))
    }

    fn exchange(&self, request: &[u8]) -> io::Result<[u8; ANSWER_BYTES]> {
        // The lock keeps each answer with its request. After an error, the next call opens a new socket.
        let mut kept = locked(&self.0);
        let socket = kept.take().map_or_else(open, Ok)?;
        let mut answer = [0; ANSWER_BYTES];
        rustix::io::retry_on_intr(|| rustix::net::send(&socket, request, SendFlags::empty()))?;
        rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT)?;
        *kept = Some(socket);
        Ok(answer)
    }
}

fn open() -> rustix::io::Result<OwnedFd> {
    let (family, flags) = (AddressFamily::NETLINK, SocketFlags::CLOEXEC);
    rustix::net::socket_with(family, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    // The kernel files a connection between IPv4-mapped addresses under IPv4.
    let ips = [local, remote].map(|addr| addr.ip().to_canonical());
    let family = if ips[0].is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let [local_ip, remote_ip] = ips.map(|ip| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    });
    let (sequence_and_pid, all_states, no_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_pid,
        &[family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local_ip,
        &remote_ip,
        &LOOPBACK_INDEX.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    //! Tests which sockets have an owner.
    // guarantee: only-its-own-user
    use std::io::Read as _;
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    fn own() -> Option<u32> {
        Some(rustix::process::geteuid().as_raw())
    }

    #[test]
    fn a_socket_has_an_owner_until_it_is_closed() -> io::Result<()> {
        let (kernel, mapped) = (SockDiag::default(), "[::ffff:127.0.0.1]");
        for (listens, dials) in [
            ("127.0.0.1", "127.0.0.1"),
            ("127.0.0.1", mapped),
            (mapped, "127.0.0.1"),
            ("[::1]", "[::1]"),
        ] {
            let listener = match TcpListener::bind(format!("{listens}:0")) {
                // A container may have no IPv6 address.
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => continue,
                bound => bound?,
            };
            let local = listener.local_addr()?;
            let caller = TcpStream::connect(format!("{dials}:{}", local.port()))?;
            let (mut accepted, remote) = listener.accept()?;
            assert_eq!(kernel.owner(remote, local)?, own(), "{dials} to {listens}");
            caller.shutdown(Shutdown::Write)?;
            assert_eq!(accepted.read(&mut [0])?, 0);
            assert_eq!(kernel.owner(remote, local)?, own(), "it still waits for an answer");
            drop(caller);
            assert_eq!(kernel.owner(remote, local)?, None, "{dials} to {listens}");
        }
        Ok(())
    }

    #[test]
    fn a_listener_does_not_stand_in_for_a_connection() -> io::Result<()> {
        let (kernel, listener) = (SockDiag::default(), TcpListener::bind("127.0.0.1:0")?);
        let at = listener.local_addr()?;
        assert_eq!(kernel.owner(at, SocketAddr::new(at.ip(), 0))?, own());
        assert_eq!(kernel.owner(at, SocketAddr::new(at.ip(), 1))?, None);
        Ok(())
    }
}
