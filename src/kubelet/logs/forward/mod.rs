//! Forwards container logs to an OTLP or syslog receiver, at least once.
//!
//! The log files are the queue: an outage costs neither memory nor disk writes, and loses only what the history's
//! limits remove meanwhile. A file's offset advances when the receiver has accepted its lines.

mod delivery;
mod destination;
pub(super) mod encode;
pub(super) mod reader;
mod reply;

use std::io;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{Instant, sleep, sleep_until};

use self::delivery::Delivery;
pub use self::destination::Destination;
use self::reader::Reader;
use super::files::LogFiles;
use crate::context::ContextRef;
use skiff_base::service::Scope;

/// How long lines are gathered for a batch.
const GATHER: Duration = Duration::from_secs(1);
/// Minimum pause between writes of the offsets, which would wear flash storage. A crash repeats this much.
const SAVE_PAUSE: Duration = Duration::from_secs(60);
/// Used only if inotify fails.
const POLL_PERIOD: Duration = Duration::from_secs(10);

/// Forwards logs until it is dropped, if there is a destination.
pub async fn run(ctx: ContextRef, scope: Scope) {
    let Some(destination) = ctx.config.logging.as_ref().and_then(|config| config.destination.as_ref()) else { return };
    let files = &ctx.log_history.files;
    let mut reader = Reader::new(files.clone(), ctx.paths.kubelet.join("log-offsets.json"));
    let mut retired = ctx.log_history.changed.subscribe();
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(io::Error::from);
    let events = events.and_then(Receiver::from_owned_fd_unchecked).ok();
    let (mut with_retired, mut next_save) = (true, Instant::now());
    let mut delivery = Delivery::new(destination.to_string());
    loop {
        let watching = events.as_ref().filter(|events| watch(events, files).is_ok());
        with_retired |= retired.borrow_and_update().has_changed();
        (reader, ()) = blocking(reader, move |reader| reader.scan(with_retired)).await;
        loop {
            if reader.is_dirty() && Instant::now() >= next_save {
                (reader, ()) = blocking(reader, Reader::save).await;
                next_save = Instant::now() + SAVE_PAUSE;
            }
            let batch;
            (reader, batch) = blocking(reader, Reader::next_batch).await;
            if batch.is_empty() {
                break;
            }
            let lines = encode::lines(&batch);
            let send = |part| destination.send(&scope, &ctx.config.node_name, &lines[part], ctx.now());
            delivery.deliver(lines.len(), send).await;
            reader.commit(&batch);
        }
        let written = async {
            match watching {
                Some(events) => drop(events.readable().await),
                None => sleep(POLL_PERIOD).await,
            }
        };
        with_retired = tokio::select! {
            _ = retired.changed() => true,
            () = written => false,
            () = sleep_until(next_save), if reader.is_dirty() => false,
        };
        sleep(GATHER).await;
    }
}

async fn blocking<T: Send + 'static>(
    mut reader: Reader,
    work: impl FnOnce(&mut Reader) -> T + Send + 'static,
) -> (Reader, T) {
    let done = Scope::blocking(move || {
        let result = work(&mut reader);
        (reader, result)
    });
    done.await
}

/// Makes `events` readable at the next write to any log.
fn watch(events: &Receiver, files: &LogFiles) -> io::Result<()> {
    while events.try_read(&mut [0; 4096]).is_ok() {}
    // One event per directory is enough, however much is written.
    let add = |dir| inotify::add_watch(events, dir, WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::ONESHOT);
    std::fs::create_dir_all(&files.0)?;
    add(files.0.clone())?;
    for pod in files.current_pods() {
        let dir = files.0.join(pod.dir());
        add(dir.clone())?;
        for container in files.containers(&pod) {
            add(dir.join(container))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
