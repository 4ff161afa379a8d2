//! Makes TCP show whether a transfer moves. The socket options are those of tcp(7) and the kernel's ip-sysctl.

use std::io;

use rustix::net::sockopt;
use socket2::SockRef;
use tokio::net::TcpStream;

use crate::liveness::timers::UNACKNOWLEDGED_MAX;

/// How much the kernel queues beyond the bytes in flight. By default that is megabytes: a ping would wait behind them,
/// and a completed write would say nothing about what the other end has accepted.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Keeps the delay of small messages short, also behind large ones.
pub(crate) fn keep_prompt(stream: &TcpStream) {
    let limited = SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    if let Err(error) = stream.set_nodelay(true).and(limited) {
        tracing::debug!(%error, "a connection may delay small messages");
    }
}

/// Has the kernel end the connection when it stands still, but not for a few packets that are lost in a row.
pub(super) fn end_when_still(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    Ok(sockopt::set_tcp_thin_linear_timeouts(stream, true)?)
}
