//! The part of a report that comes from this machine's files, and so needs no running server.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::problems;
use super::process::Process;
use super::report::{Certificate, DiskUsage, Machine, Problem, Report, SnapshotFile, Snapshots};
use skiff_backup::name::Name;
use skiff_cluster::certificate::list;
use skiff_object::Timestamp;
use skiff_volumes::disk::Disk;

/// Certificates, snapshots and disk, with their problems.
pub fn report(process: &Process, running: bool, now: Timestamp) -> Report {
    let data_dir = process.data_dir.display().to_string();
    let mut report = Report::of(identity(process, running), now);
    // The file on disk may be newer than the process.
    report.version.clone_from(&process.version);
    report.snapshots = process.snapshot_dir.as_deref().map(snapshots);

    match list::read(&process.data_dir, now) {
        Ok(rows) => {
            let mut all: Vec<Certificate> = rows.into_iter().map(certificate).collect();
            all.sort_by_key(|it| it.expires);
            report.add(all.iter().filter_map(|it| problems::of_certificate(it, process)));
            report.certificates = all;
        }
        Err(error) => {
            let remedy = "Check the disk and the permissions of the data directory.";
            report.add([Problem::error("CertificateUnreadable", format!("{error:#}"), remedy)]);
        }
    }

    let disk = Disk::of(&process.data_dir).filter(|disk| disk.capacity_bytes > 0);
    report.add(disk.as_ref().and_then(|disk| problems::of_inodes(&data_dir, disk)));
    report.disk = disk.map(|disk| DiskUsage {
        path: data_dir,
        capacity_bytes: disk.capacity_bytes,
        available_bytes: disk.available_bytes,
        used_percent: disk.used_percent(),
    });
    report.add(report.disk.as_ref().and_then(problems::of_disk));
    report
}

pub fn identity(process: &Process, running: bool) -> Machine {
    Machine {
        name: process.name.clone(),
        role: process.role,
        data_dir: process.data_dir.display().to_string(),
        running,
    }
}

fn certificate(row: list::Row) -> Certificate {
    Certificate { expires: Timestamp::parse(&row.expires), name: row.name, status: row.status }
}

fn snapshots(folder: &Path) -> Snapshots {
    let describe = |name: String| {
        let file = folder.join(&name).metadata().ok()?;
        // A copy has its original's name, but not its time of modification.
        let secs = Name::parse(&name).map_or(file.mtime(), |name| name.secs);
        Some(SnapshotFile { name, time: Timestamp::from_secs(secs), bytes: file.len() })
    };
    let files: Vec<SnapshotFile> = skiff_backup::files(folder).into_iter().filter_map(describe).collect();

    let count = files.len();
    let last = files.into_iter().max_by_key(|file| file.time);
    Snapshots { directory: folder.display().to_string(), count, last, next: None }
}
