//! Messages from the process that holds a grant to its guard, the child process that supervises the user's command.
//!
//! Messages travel over a Unix socket. The socket is the guard's standard input, so that the command inherits no extra
//! file descriptor. The command still needs the user's real standard input, so the first message carries that
//! descriptor (SCM_RIGHTS, unix(7)). Further messages are lines of text.

use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};

use super::signals::Caught;

const ONE_DESCRIPTOR_BYTES: usize = rustix::cmsg_space!(ScmRights(1));

pub(super) enum News {
    /// The grant is held until this time, measured since boot.
    Until(Duration),
    /// The holder has received a signal.
    Signal(Caught),
}

/// The holder's end of the socket.
pub(super) struct Sender(UnixStream);

impl Sender {
    /// Creates the socket pair. Returns the holder's end, and the other end for the guard's standard input.
    pub(super) fn open() -> io::Result<(Sender, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let (stdin, mut space) = (io::stdin(), [MaybeUninit::uninit(); ONE_DESCRIPTOR_BYTES]);
        let descriptors = [stdin.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&ours, &[IoSlice::new(b"\n")], &mut control, SendFlags::empty())?;
        // If the guard is suspended, the socket fills up. A blocking write would then stop our lease renewals.
        ours.set_nonblocking(true)?;
        Ok((Sender(ours), theirs.into()))
    }

    /// Sends a message. Returns false if the guard has exited or has not read for a long time.
    pub(super) fn tell(&mut self, news: &News) -> bool {
        let line = match news {
            News::Until(at) => format!("until {}\n", at.as_nanos()),
            News::Signal(Caught { signal, is_typed }) => {
                format!("{} {}\n", if *is_typed { "typed" } else { "sent" }, signal.as_raw())
            }
        };
        self.0.write_all(line.as_bytes()).is_ok()
    }
}

/// The guard's end of the socket.
pub(super) struct Receiver(Lines<BufReader<tokio::net::UnixStream>>);

impl Receiver {
    /// Opens the guard's end. Also returns the standard input for the command.
    pub(super) fn open() -> io::Result<(Receiver, OwnedFd)> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); ONE_DESCRIPTOR_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let stdin = control.drain().find_map(|message| {
            let RecvAncillaryMessage::ScmRights(mut descriptors) = message else { return None };
            descriptors.next()
        });
        let stdin = stdin.ok_or_else(|| io::Error::other("standard input was not passed on"))?;
        socket.set_nonblocking(true)?;
        Ok((Receiver(BufReader::new(tokio::net::UnixStream::from_std(socket)?).lines()), stdin))
    }

    /// Waits for the next message; `None` if the holder has ended.
    pub(super) async fn next(&mut self) -> Option<News> {
        let line = self.0.next_line().await.ok()??;
        match line.split_once(' ')? {
            ("until", at) => Some(News::Until(Duration::from_nanos(at.parse().ok()?))),
            (how, number) => {
                let signal = Signal::from_named_raw(number.parse().ok()?)?;
                Some(News::Signal(Caught { signal, is_typed: how == "typed" }))
            }
        }
    }
}
