//! Forwards container logs to an OTLP or syslog receiver, at least once.
//!
//! The log files are the queue: an outage costs neither memory nor disk writes, and loses only what the history's
//! limits remove meanwhile. A file's offset advances when the receiver has accepted its lines.

mod backlog;
mod delivery;
mod destination;
pub(super) mod encode;
pub(super) mod reader;
mod reply;

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::delivery::Delivery;
pub use self::delivery::NOT_FORWARDED;
pub use self::destination::Destination;
use self::reader::Reader;
use super::files::LogFiles;
use crate::context::{Context, ContextRef};
use skiff_base::metrics::metrics;
use skiff_base::service::Scope;
use skiff_base::watch::{Watch, WatchFlags};
use skiff_client::ObjectEvent;

/// How long lines are gathered for a batch.
const GATHER: Duration = Duration::from_secs(1);
/// Minimum pause between writes of the offsets, which would wear flash storage. A crash repeats this much.
const SAVE_PAUSE: Duration = Duration::from_secs(60);
/// While lines wait for the receiver, the files are listed this often. Logs are not rotated more often.
const SURVEY_PERIOD: Duration = Duration::from_secs(10);

metrics! { Kubelet:
    LOST: Counter = "skiff_log_forward_lost_bytes_total" [] "Size of the logs that were removed before they were forwarded.";
}

/// Forwards logs until it is dropped, whenever there is a destination.
pub async fn run(ctx: ContextRef, scope: Scope) {
    let Some(mut wanted) = ctx.config.logging.as_ref().map(|config| config.destination.clone()) else { return };
    loop {
        let destination = wanted.borrow_and_update().clone();
        let connections = scope.owned_child("log receiver");
        let forwarding = async {
            match &destination {
                Some(destination) => forward(ctx.clone(), &connections, destination).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = forwarding => (),
            Ok(()) = wanted.changed() => Delivery::forget(&ctx.config.problems),
        }
    }
}

async fn forward(ctx: ContextRef, scope: &Scope, destination: &Destination) {
    let files = &ctx.log_history.files;
    let mut reader = Reader::new(files.clone(), ctx.paths.kubelet.join("log-offsets.json"));
    let receiver = destination.digest();
    (reader, ()) = blocking(reader, move |reader| reader.start_over_unless_for(&receiver)).await;
    (reader, ()) = blocking(reader, Reader::follow_copies).await;

    let mut retired = ctx.log_history.changed.subscribe();
    let mut watch = Watch::new();
    let (mut with_retired, mut next_save) = (true, Instant::now());
    let mut delivery = Delivery::new(destination.to_string(), ctx.config.problems.clone());
    loop {
        watch_logs(&mut watch, files);
        with_retired |= retired.borrow_and_update().has_changed();
        (reader, ()) = blocking(reader, move |reader| reader.scan(with_retired)).await;
        let mut next_survey = Instant::now() + SURVEY_PERIOD;
        loop {
            if reader.is_dirty() && Instant::now() >= next_save {
                (reader, ()) = blocking(reader, Reader::save).await;
                next_save = Instant::now() + SAVE_PAUSE;
            }
            let batch;
            (reader, batch) = blocking(reader, Reader::next_batch).await;
            report_loss(&ctx, reader.take_lost_bytes());
            if batch.is_empty() {
                break;
            }
            let lines = encode::lines(&batch);
            let send = |part| destination.send(scope, &ctx.config.node_name, &lines[part], ctx.now());
            let mut delivering = pin!(delivery.deliver(lines.len(), send));
            while timeout_at(next_survey, &mut delivering).await.is_err() {
                (reader, ()) = blocking(reader, Reader::survey).await;
                report_loss(&ctx, reader.take_lost_bytes());
                next_survey = Instant::now() + SURVEY_PERIOD;
            }
            reader.commit(&batch);
        }
        with_retired = tokio::select! {
            _ = retired.changed() => true,
            () = watch.changed() => false,
            () = sleep_until(next_save), if reader.is_dirty() => false,
        };
        sleep(GATHER).await;
    }
}

fn report_loss(ctx: &Context, bytes: u64) {
    if bytes == 0 {
        return;
    }
    LOST.with(&[]).add(bytes);

    // The message has no figure, so that repetitions are counted in one Event.
    let message =
        "container logs were removed before they were forwarded: check the receiver and --log-history-max-size";
    tracing::warn!(bytes, "{message}");
    ctx.recorder.record(ObjectEvent::warning(crate::node::reference(&ctx.config.node_name), "LogsLost", message));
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

/// Makes `watch` report the next write to any log.
fn watch_logs(watch: &mut Watch, files: &LogFiles) {
    watch.reset();
    watch.add(&files.0, WatchFlags::MODIFY);
    for pod in files.current_pods() {
        let dir = files.0.join(pod.dir());
        watch.add(&dir, WatchFlags::MODIFY);
        for container in files.containers(&pod) {
            watch.add(&dir.join(container), WatchFlags::MODIFY);
        }
    }
}

#[cfg(test)]
mod tests;
