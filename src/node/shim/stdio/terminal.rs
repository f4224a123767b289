//! Terminals. The OCI runtime makes one inside the container and sends its master over a socket.

use std::fs;
use std::future::pending;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::pty::OpenptFlags;
use rustix::termios::Winsize;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;

use super::copy::copy;
use super::{Sink, non_blocking};
use crate::error::{Doing, Result};
use crate::reaper::Child;
use crate::{log, socket};

/// Removed when dropped.
pub struct ConsoleSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ConsoleSocket {
    pub fn bind(path: PathBuf) -> Result<ConsoleSocket> {
        // A killed shim with the same PID may have left one.
        let _ = fs::remove_file(&path);
        let listener = socket::bind(&path).and_then(|listener| {
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        });
        Ok(ConsoleSocket { listener: listener.doing("create the console socket")?, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub async fn receive(&self) -> Result<OwnedFd> {
        let (runtime, _) = self.listener.accept().await.doing("accept on the console socket")?;
        let master = runtime.async_io(Interest::READABLE, || receive_file(&runtime)).await;
        non_blocking(master.doing("receive the terminal")?)
    }
}

impl Drop for ConsoleSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Copies both ways until the process exits or the input ends. Closing the master then hangs up whatever still runs.
pub(super) async fn relay(master: Rc<OwnedFd>, input: Option<&OwnedFd>, output: Sink, child: Child) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    // Otherwise the output would end when the process closes its streams, though it can open `/dev/tty` again.
    let _slave = rustix::pty::ioctl_tiocgptpeer(&*master, flags);

    let ended = Notify::new();
    let typing = async {
        tokio::select! {
            _ = child.exited() => (),
            result = copy_input(input, &master) => {
                log::warn_if_failed("", result.doing("write to a terminal"));
            }
        }
        ended.notify_one();
    };
    let ((), result) = tokio::join!(typing, copy(&master, &output.writer, ended.notified()));
    log::warn_if_failed("", result.doing("copy the output of a terminal"));
}

pub fn resize(master: &OwnedFd, width: u32, height: u32) -> Result<()> {
    let clamp = |length| u16::try_from(length).unwrap_or(u16::MAX);
    let size = Winsize { ws_col: clamp(width), ws_row: clamp(height), ws_xpixel: 0, ws_ypixel: 0 };
    rustix::termios::tcsetwinsize(master, size).doing("resize the terminal")
}

async fn copy_input(input: Option<&OwnedFd>, master: &OwnedFd) -> io::Result<()> {
    let Some(input) = input else { return pending().await };
    // epoll takes each descriptor only once, and the output has this one.
    copy(input, &master.try_clone()?, pending()).await
}

fn receive_file(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut name = [0; 256];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut name)], &mut control, RecvFlags::CMSG_CLOEXEC)?;

    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    file.ok_or_else(|| io::Error::other("the runtime has sent no file"))
}
