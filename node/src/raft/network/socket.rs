//! Makes TCP show whether a transfer moves. The socket options are those of tcp(7) and the kernel's ip-sysctl.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use holdfast_proto::tls::Transport;
use rustix::net::sockopt;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::raft::meter::Meter;

/// How much the kernel queues beyond the bytes in flight. By default that is megabytes: a ping would wait behind them,
/// and a completed write would say nothing about what the other end has accepted.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// The kernel ends a connection whose other end has acknowledged nothing for this long. That leaves time for a second
/// connection before a leader gives way.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// A connection that counts its bytes, in both directions.
pub(super) struct Metered(pub(super) Box<dyn Transport>, pub(super) Meter);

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

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buf))?;
        self.1.add(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write_vectored(cx, bufs))?;
        self.1.add(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
