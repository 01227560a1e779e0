//! Sends lines of JSON and descriptors over a Unix socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Interest, Lines};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// The time after which a running process counts as hung, if it neither reads nor responds.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to another process.
#[derive(Debug)]
pub(crate) struct Channel(Lines<BufReader<UnixStream>>);

impl Channel {
    pub(super) fn new(stream: UnixStream) -> Channel {
        Channel(BufReader::new(stream).lines())
    }

    pub(super) fn from_std(stream: net::UnixStream) -> io::Result<Channel> {
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream).map(Channel::new)
    }

    /// Returns false if the other process has ended or hangs. Most callers ignore the result, because
    /// [`Channel::receive`] reports an ended process too.
    pub(super) async fn send(&mut self, message: &impl Serialize) -> bool {
        let sending = async { self.0.get_mut().write_all(&line(message)?).await };
        matches!(timeout(RESPONSE_TIMEOUT, sending).await, Ok(Ok(())))
    }

    /// Sends a descriptor. The kernel requires one byte with it, so this sends a space, which the next
    /// line's JSON ignores.
    pub(super) async fn send_descriptor(
        &mut self,
        descriptor: BorrowedFd<'_>,
    ) -> io::Result<usize> {
        let stream = self.0.get_mut().get_ref();
        let send = || {
            let descriptors = [descriptor];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&descriptors));
            Ok(sendmsg(
                stream,
                &[IoSlice::new(b" ")],
                &mut control,
                SendFlags::NOSIGNAL,
            )?)
        };
        stream.async_io(Interest::WRITABLE, send).await
    }

    /// Returns `None` once the other process has ended. Cancelling this loses no message.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            match serde_json::from_str(&self.0.next_line().await.ok()??) {
                Ok(message) => return Some(message),
                Err(error) => tracing::warn!(%error, "skipped an unknown message of a restart"),
            }
        }
    }
}

pub(super) fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// Blocks until a message and its descriptors have arrived. The sender must then wait for a response.
pub(super) fn receive_first<T: DeserializeOwned>(
    stream: &net::UnixStream,
) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut line = Vec::new();
    let mut descriptors = Vec::new();
    while !line.ends_with(b"\n") {
        let mut bytes = [0; 4096];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut bytes)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        if received.bytes == 0 || received.flags.contains(ReturnFlags::CTRUNC) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        line.extend(&bytes[..received.bytes]);
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(rights) = message {
                descriptors.extend(rights);
            }
        }
    }
    Ok((serde_json::from_slice(&line)?, descriptors))
}
