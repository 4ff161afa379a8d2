//! Messages between the process that holds a grant and its guard, the child process that supervises the user's command.
//!
//! Messages travel over a Unix socket. The socket is the guard's standard input, so that the command inherits no extra
//! file descriptor. The command still needs its real standard input, so the first message carries that descriptor
//! (SCM_RIGHTS, unix(7)). Further messages are lines of JSON.

use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};

use super::processes::{Signalled, Survivors};

const ONE_DESCRIPTOR_BYTES: usize = rustix::cmsg_space!(ScmRights(1));

/// A message to the guard. Times are measured since boot.
#[derive(Serialize, Deserialize)]
pub(super) enum News {
    /// The grant is held until this time.
    Until(Duration),
    /// The holder has received a signal. If it was typed, the terminal has sent it to the command too.
    Signal { number: i32, is_typed: bool },
    /// Sends SIGTERM to the command, and kills all its processes at this time.
    Stop(Duration),
}

/// A message to the holder.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// The guard may not signal this process, and waits for it.
    Forbidden(i32),
    /// The command has ended, and the lock stays held for this process of its session.
    Awaits { pid: i32, name: String },
    /// The guard's last message.
    Ended(Summary),
}

/// How a command ended.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    /// The exit code; `None` if the grant was about to expire.
    pub(super) code: Option<u8>,
    /// Whether the command counts as [killed](super::ending::Ending::is_killed).
    pub(super) was_killed: bool,
    /// Whether the guard has had to send SIGKILL.
    pub(super) has_killed: bool,
    /// Whether the command exited by itself, and left processes behind.
    pub(super) has_forked: bool,
    /// The processes that the guard has signalled to end them, apart from the command.
    pub(super) signalled: Signalled,
    pub(super) survivors: Survivors,
}

/// One end of the socket.
pub(super) struct Socket {
    writer: UnixStream,
    lines: Lines<BufReader<tokio::net::UnixStream>>,
}

impl Socket {
    /// Returns the holder's end, and the other end for the guard's standard input. The command gets `stdin`.
    pub(super) fn to_guard(stdin: BorrowedFd<'_>) -> io::Result<(Socket, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (descriptors, mut space) = ([stdin], [MaybeUninit::uninit(); ONE_DESCRIPTOR_BYTES]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        rustix::io::retry_on_intr(|| {
            sendmsg(&ours, &[IoSlice::new(b"\n")], &mut control, SendFlags::empty())
        })?;
        Ok((Socket::new(ours)?, theirs.into()))
    }

    /// Returns the guard's end, and the standard input for the command.
    pub(super) fn to_holder() -> io::Result<(Socket, OwnedFd)> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); ONE_DESCRIPTOR_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::io::retry_on_intr(|| {
            recvmsg(
                &socket,
                &mut [IoSliceMut::new(&mut [0])],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )
        })?;
        let stdin = control.drain().find_map(|message| {
            let RecvAncillaryMessage::ScmRights(mut descriptors) = message else { return None };
            descriptors.next()
        });
        let stdin = stdin.ok_or_else(|| io::Error::other("standard input was not passed on"))?;
        Ok((Socket::new(socket)?, stdin))
    }

    /// Sends a message. Returns false if the other process has exited or has not read for a long time.
    pub(super) fn tell(&mut self, message: &impl Serialize) -> bool {
        let line = serde_json::to_string(message).expect("the messages have no maps") + "\n";
        self.writer.write_all(line.as_bytes()).is_ok()
    }

    /// Waits for the next message; `None` if the other process has ended.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.lines.next_line().await.ok()??).ok()
    }

    fn new(writer: UnixStream) -> io::Result<Socket> {
        // If the guard is suspended, the socket fills up. A blocking write would then stop the lease's renewals.
        writer.set_nonblocking(true)?;
        let lines = BufReader::new(tokio::net::UnixStream::from_std(writer.try_clone()?)?).lines();
        Ok(Socket { writer, lines })
    }
}
