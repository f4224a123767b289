//! Rotates container logs by size and keeps the newest files. Older ones move to the [`history`].

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::history;
use super::paces::{LogSize, Paces};
pub use super::rotation_policy::Policy;
use crate::context::ContextRef;
use crate::pods::manager::Pods;
use skiff_base::beneath::Dir;
use skiff_base::health::Fault;

const PERIOD: Duration = Duration::from_secs(10);
/// Even the fastest writer is not looked at more often.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Nothing is known of the pace of a new container, so its log is looked at after this time.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

static NOT_ROTATED: Fault = Fault::warning(
    "LogsNotRotated",
    "the log of a container cannot be rotated, so it fills the disk",
    "Check the disk and the container runtime. The node's log has the error.",
)
.after_secs(60);

/// Runs log rotation.
pub async fn run(ctx: ContextRef, pods: std::sync::Arc<Pods>) {
    let Policy { bytes_max, files_max } = ctx.config.settings.log_rotation;
    let mut paces = Paces::default();
    let mut pause = PERIOD;
    loop {
        let has_started = tokio::time::timeout(pause, ctx.container_started.notified()).await.is_ok();
        if has_started {
            tokio::time::sleep(FIRST_PAUSE.min(pause)).await;
        }
        let mut sizes = Vec::new();
        for (pod, seen) in pods.all() {
            for instance in seen.running() {
                let path = Path::new(&instance.log_path);
                let (need, bytes) = need_of(path, bytes_max);
                sizes.push(LogSize { container: instance.id.clone(), bytes, is_rotated: need == Need::Rotation });
                match need {
                    Need::Nothing => continue,
                    Need::Rotation => (),
                    Need::Reopening => {
                        // It fails if the container has just ended, and is tried again otherwise.
                        if let Err(error) = ctx.cri.reopen_log(&instance.id).await {
                            tracing::debug!(log = %path.display(), %error, "cannot reopen a missing log");
                        }
                        continue;
                    }
                }

                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let aside = free_name(path, &name, ctx.now());
                let moved = |from: &str, to: &str| {
                    let dir = skiff_cri::logs::dir_of(path)?;
                    fs::rename(dir.at(from)?, dir.at(to)?).map(|()| dir)
                };
                let dir = match moved(&name, &aside) {
                    Ok(dir) => dir,
                    Err(error) => {
                        tracing::warn!(log = %path.display(), %error, "cannot rotate a log");
                        NOT_ROTATED.raise_for("", "", 3 * PERIOD);
                        continue;
                    }
                };
                if let Err(error) = ctx.cri.reopen_log(&instance.id).await {
                    tracing::warn!(log = %path.display(), %error, "cannot reopen a rotated log");
                    NOT_ROTATED.raise_for("", "", 3 * PERIOD);
                    let _ = moved(&aside, &name);
                    continue;
                }
                for old in superfluous(&dir, &name, files_max) {
                    let old = Path::new(&instance.name).join(old);
                    history::retire(&ctx, history::id_of(&pod), move |file| file.path.ends_with(&old)).await;
                }
            }
        }
        pause = paces.next_pause(sizes, bytes_max, ctx.clock.elapsed()).max(PAUSE_MIN);
        // The worker may not have seen the container run yet.
        if has_started {
            pause = pause.min(2 * FIRST_PAUSE);
        }
    }
}

/// What the log of a running container needs.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Nothing,
    Rotation,
    /// It was deleted, or a rotation was interrupted. The runtime still writes to the old file, which nothing limits.
    Reopening,
}

/// Returns what the log needs, and its size.
fn need_of(path: &Path, bytes_max: u64) -> (Need, u64) {
    match skiff_cri::logs::open(path).and_then(|log| log.metadata()) {
        Ok(meta) => (if meta.len() > bytes_max { Need::Rotation } else { Need::Nothing }, meta.len()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => (Need::Reopening, 0),
        Err(_) => (Need::Nothing, 0),
    }
}

/// A fast writer is rotated several times a second. Its names then run ahead of the clock, which keeps their order.
fn free_name(path: &Path, name: &str, now: skiff_object::Timestamp) -> String {
    let newest = skiff_cri::logs::dir_of(path).ok().and_then(|dir| superfluous(&dir, name, 1).pop());
    let after_newest =
        newest.and_then(|newest| time_in(&newest[name.len() + 1..])).map(|at| at + Duration::from_secs(1));
    set_aside_name(name, after_newest.map_or(now, |at| at.max(now)))
}

fn time_in(stamp: &str) -> Option<skiff_object::Timestamp> {
    let [year, month, day, hour, minute, second] = [0..4, 4..6, 6..8, 9..11, 11..13, 13..15].map(|at| stamp.get(at));
    skiff_object::Timestamp::parse(&format!("{}-{}-{}T{}:{}:{}Z", year?, month?, day?, hour?, minute?, second?))
}

/// Name of a rotated log, such as `0.log.20260102-030405`.
fn set_aside_name(name: &str, now: skiff_object::Timestamp) -> String {
    let stamp: String = now.to_string().chars().filter(|c| c.is_ascii_digit() || *c == 'T').collect();
    format!("{name}.{}", stamp.replace('T', "-"))
}

/// The rotated logs of `name` to remove.
fn superfluous(dir: &Dir, name: &str, files_max: usize) -> Vec<String> {
    let prefix = format!("{name}.");
    let names = dir.entries().unwrap_or_default().into_iter().map(|(name, _)| name.to_string_lossy().into_owned());
    let mut old: Vec<String> = names.filter(|other| other.starts_with(&prefix)).collect();
    old.sort();
    old.truncate(old.len().saturating_sub(files_max - 1));
    old
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotated_log_sorts_last_however_far_the_names_are_ahead() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        let now = skiff_object::Timestamp::parse("2026-01-01T00:00:00Z").unwrap();
        assert_eq!(free_name(&log, "0.log", now), "0.log.20260101-000000");

        fs::write(dir.path().join("0.log.20260131-235959"), "").unwrap();
        assert_eq!(free_name(&log, "0.log", now), "0.log.20260201-000000");
    }

    #[test]
    fn the_newest_logs_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        for day in 1..=6 {
            fs::write(dir.path().join(format!("0.log.2026010{day}-000000")), "").unwrap();
        }
        fs::write(dir.path().join("1.log"), "").unwrap();
        let old = superfluous(&Dir::open(dir.path()).unwrap(), "0.log", 5);
        assert_eq!(old, ["0.log.20260101-000000", "0.log.20260102-000000"]);
        assert_eq!(set_aside_name("0.log", skiff_object::Timestamp::from_secs(0)), "0.log.19700101-000000");
    }

    #[test]
    fn a_log_that_is_gone_is_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("0.log");
        fs::write(&log, "four").unwrap();
        assert_eq!((need_of(&log, 4).0, need_of(&log, 3).0), (Need::Nothing, Need::Rotation));

        fs::rename(&log, dir.path().join("0.log.20260101-000000")).unwrap();
        assert_eq!(need_of(&log, 4).0, Need::Reopening);
    }
}
