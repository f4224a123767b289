//! Takes a mounted volume away from a primary whose process hangs in a write, which the simulation has only in outline.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::machine::{Machine, RUN_DIR, VOLUME_BYTES, shell};
use skiff_replication::local::{Device, Link, Note, Replication};
use skiff_replication::record::{AttachmentId, LinkId, Origin};
use skiff_replication_sim::drbd::Operation;

const WAIT_MAX: Duration = Duration::from_secs(120);

/// The volume changes sides so many times.
pub fn run(machines: &mut [Machine], rounds: u64) -> Result<()> {
    machines.iter_mut().try_for_each(Machine::reset)?;
    for machine in &mut machines[..2] {
        machine.apply(Operation::Create(Origin::Zeros { generation: 0x1234_5678 }))?;
        machine.resource()?.up(AttachmentId(0))?;
    }
    let mount = format!("{RUN_DIR}/volume");
    let log = format!("{RUN_DIR}/acknowledged");
    fs::create_dir_all(&mount)?;

    [Operation::Disarm, Operation::Promote].into_iter().try_for_each(|it| machines[0].apply(it))?;
    shell(&format!("mkfs.ext4 -q {0} 12M; mount {0} {mount}; fstrim {mount} || true", machines[0].path()?.display()))?;

    for round in 0..rounds {
        let (old, new) = if round % 2 == 0 { (0, 1) } else { (1, 0) };
        machines[old].apply(Operation::Connect(LinkId(round), new))?;
        machines[new].apply(Operation::Connect(LinkId(round), old))?;
        wait_for(&machines[old], |device| matches!(device.link, Link::Connected(_, Replication::InSync)))?;
        machines[old].apply(Operation::Arm)?;
        // A connected DRBD takes writes of zeros, which make holes in both files.
        if round == 0 {
            shell(&format!("fallocate -p -o 12M -l 4M {}", machines[old].path()?.display()))?;
        }

        let script = format!(
            "i=0; while i=$((i + 1)); echo {round}.$i >>{mount}/rows && sync {mount}/rows; do echo {round}.$i >>{log}; done"
        );
        let mut writer = Command::new("sh").args(["-c", &script]).spawn()?;
        std::thread::sleep(Duration::from_secs(2));

        machines[old].apply(Operation::Cut(true))?;
        let cut_at = Instant::now();
        wait_for(&machines[old], |device| device.is_suspended)?;
        println!("round {round}: DRBD has noticed the cut after {:.1?}", cut_at.elapsed());

        let note = machines[new].files.note()?.map(|note| Note { stamp: note.stamp + 1, ..note });
        machines[new].apply(Operation::Disconnect)?;
        note.map(|note| machines[new].files.write_note(note)).transpose()?;
        ensure!(note.is_some() && machines[new].files.note()? == note, "the note has changed");
        ensure!(machines[new].apply(Operation::Promote).is_err(), "an armed standby was promoted");
        [Operation::Disarm, Operation::Promote].into_iter().try_for_each(|it| machines[new].apply(it))?;

        writer.kill()?;
        machines[old].resource()?.down(|| {
            writer.wait()?;
            // The writer's last `sync` ends by itself.
            shell(&format!("for i in $(seq 50); do umount {mount} && exit; sleep 0.2; done; false"))
                .map(drop)
                .map_err(io::Error::other)
        })?;
        machines[old].apply(Operation::Cut(false))?;
        machines[old].resource()?.up(AttachmentId(round + 1))?;

        let device = machines[new].path()?;
        shell(&format!("mount {0} {mount}; umount {mount}; e2fsck -fn {0}; mount {0} {mount}", device.display()))?;
        let rows = fs::read_to_string(format!("{mount}/rows"))?;
        let acknowledged = fs::read_to_string(&log)?;
        ensure!(acknowledged.contains(&format!("{round}.1\n")), "the writer has not written");
        ensure!(acknowledged.lines().all(|row| rows.lines().any(|it| it == row)), "a row is lost");
        println!("round {round}: all {} rows are there", acknowledged.lines().count());
    }

    shell(&format!("umount {mount}"))?;
    for machine in &machines[..2] {
        let file = fs::metadata(machine.files.data())?;
        ensure!(file.blocks() * 512 > VOLUME_BYTES, "a copy has lost its reserved space");
    }
    Ok(())
}

fn wait_for(machine: &Machine, holds: impl Fn(Device) -> bool) -> Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    while !machine.device()?.is_some_and(&holds) {
        if Instant::now() > deadline {
            bail!("the resource stays {:?}", machine.device()?);
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}
