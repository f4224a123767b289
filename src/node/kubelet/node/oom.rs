//! Records the Event `SystemOOM` when the kernel kills a process because the whole machine is out of memory.
//!
//! It sleeps until the kernel logs something. A kill for the limit of a cgroup shows in the container's status instead.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use nix::fcntl::OFlag;
use tokio::net::unix::pipe::Receiver;

use crate::context::Context;
use skiff_client::ObjectEvent;

const KERNEL_LOG: &str = "/dev/kmsg";
/// Major 1, minor 11.
const KERNEL_LOG_DEVICE: u64 = 0x10b;
/// The kernel refuses a read that has no room for the whole record.
const RECORD_BYTES_MAX: usize = 8 << 10;

/// Returns only if the kernel's log cannot be read, as in many containers.
pub(crate) async fn run(ctx: &Context) {
    if let Err(error) = follow(ctx).await {
        tracing::info!(%error, "cannot read {KERNEL_LOG}; the node records no SystemOOM events");
    }
}

async fn follow(ctx: &Context) -> io::Result<()> {
    // Containers often have a link to the console there, whose input belongs to somebody else.
    if fs::metadata(KERNEL_LOG)?.rdev() != KERNEL_LOG_DEVICE {
        return Err(ErrorKind::Unsupported.into());
    }
    let mut file = OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(KERNEL_LOG)?;
    // Otherwise each start would report the old kills again.
    file.seek(SeekFrom::End(0))?;
    let log = Receiver::from_file_unchecked(file)?;

    let mut record = vec![0; RECORD_BYTES_MAX];
    loop {
        log.readable().await?;
        // Each read returns one record. `AsyncRead` would take such a short read for the last one.
        let len = match log.try_read(&mut record) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => len,
            // A broken pipe means that records were overwritten before they were read.
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::BrokenPipe) => continue,
            Err(error) => return Err(error),
        };
        if let Some(message) = message_for(&String::from_utf8_lossy(&record[..len])) {
            ctx.recorder.record(ObjectEvent::warning(super::reference(&ctx.config.node_name), "SystemOOM", message));
        }
        // A flood of records must not keep other tasks from running.
        tokio::task::yield_now().await;
    }
}

/// The message of the Event for a record, which is `PRIORITY,SEQUENCE,TIME,FLAGS;TEXT`.
fn message_for(record: &str) -> Option<String> {
    let (fields, text) = record.split_once(';')?;
    // The facility is in the higher bits. Programs can write to the log, but not with the kernel's.
    let priority: u8 = fields.split(',').next()?.parse().ok()?;
    if priority > 7 || !text.starts_with("Out of memory") {
        return None;
    }

    let (pid, rest) = text.split_once(" process ")?.1.split_once(" (")?;
    let pid: u32 = pid.parse().ok()?;
    // Older kernels print a score.
    let (name, _) = rest.rsplit_once(") total-vm").or_else(|| rest.rsplit_once(") score"))?;
    Some(format!("System OOM encountered, victim process: {name}, pid: {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kill_by_the_kernel_for_the_whole_machine_is_reported() {
        let message = |priority: u8, text: &str| message_for(&format!("{priority},812,5140900,-;{text}\n"));
        let killed = "Killed process 42 (my (app)) total-vm:900kB, anon-rss:800kB";
        let expected = Some("System OOM encountered, victim process: my (app), pid: 42".to_owned());

        assert_eq!(message(3, &format!("Out of memory: {killed}")), expected);
        assert_eq!(message(3, "Out of memory: Kill process 42 (my (app)) score 900 or sacrifice child"), expected);
        assert_eq!(message(3, &format!("Memory cgroup out of memory: {killed}")), None);
        assert_eq!(message(11, &format!("Out of memory: {killed}")), None);
    }
}
