//! One machine of the simulation, as a real DRBD resource with an address and a disk of its own in this kernel.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::thread::JoinHandle;

use anyhow::{Context, Result, ensure};
use nix::libc::{O_DIRECT, O_SYNC};

use skiff_replication::local::{Device, Note};
use skiff_replication::record::CopyId;
use skiff_replication::status::{Settings, resource_name};
use skiff_replication_sim::drbd::{Blocks, Operation};
use skiff_volumes::drbd::{CopyFiles, DATA_OFFSET, Resource, Route};

pub const RUN_DIR: &str = "/run/skiff-drbd-trial";
pub const VOLUME_BYTES: u64 = 16 << 20;
const DISK_SECTORS: u64 = 64 << 11;
const BLOCK_BYTES: usize = 4096;

pub struct Machine {
    at: usize,
    pub files: CopyFiles,
    /// The loop device below this machine's disk.
    medium: String,
    is_disk_failing: bool,
    writer: Option<JoinHandle<io::Result<()>>>,
}

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

pub fn shell(script: &str) -> Result<String> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn address(at: usize) -> SocketAddr {
    ([127, 0, 77, at as u8 + 1], 7700).into()
}

impl Machine {
    pub fn new(at: usize) -> Result<Self> {
        let medium = shell(&format!(
            "cd {RUN_DIR}; truncate -s {} medium{at}; losetup -f --show medium{at}",
            DISK_SECTORS * 512
        ))?;
        shell(&format!(
            "dmsetup create --noudevsync trial{at} --table '0 {DISK_SECTORS} linear {medium} 0'; dmsetup mknodes
             mkfs.ext4 -q -b 4096 /dev/mapper/trial{at}; mkdir {RUN_DIR}/disk{at}; mount /dev/mapper/trial{at} {RUN_DIR}/disk{at}"
        ))?;
        let dir = PathBuf::from(format!("{RUN_DIR}/disk{at}/copy"));
        let files = CopyFiles { id: CopyId(at as u64), dir };
        Ok(Self { at, files, medium, is_disk_failing: false, writer: None })
    }

    pub fn resource(&self) -> Result<Resource> {
        Ok(Resource::lock(&self.files, RUN_DIR.as_ref())?)
    }

    pub fn device(&self) -> Result<Option<Device>> {
        Ok(self.resource()?.look()?.map(|attached| attached.device))
    }

    pub fn path(&self) -> Result<PathBuf> {
        Ok(self.resource()?.look()?.context("no resource")?.path()?)
    }

    pub fn is_writing(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| !writer.is_finished())
    }

    /// Returns the result of the last write once, when that write has ended.
    pub fn take_result(&mut self) -> Option<bool> {
        self.writer.take_if(|writer| writer.is_finished()).map(|writer| matches!(writer.join(), Ok(Ok(()))))
    }

    /// Reads the copy's file past DRBD.
    pub fn blocks(&self) -> Result<Blocks> {
        let mut data = vec![0; VOLUME_BYTES as usize];
        File::open(self.files.data())?.read_exact_at(&mut data, DATA_OFFSET)?;
        let blocks = data.chunks(BLOCK_BYTES);
        Ok((0..).zip(blocks).filter(|(_, block)| block[0] != 0).map(|(number, _)| number).collect())
    }

    pub fn apply(&mut self, operation: Operation) -> Result<()> {
        let at = self.at;
        match operation {
            Operation::Create(origin) => {
                self.erase()?;
                self.resource()?.create(origin, Note::first(CopyId(0)), VOLUME_BYTES)?;
            }
            Operation::Erase => self.erase()?,
            Operation::MarkIncomplete => self.resource()?.mark_incomplete()?,
            Operation::Up(attachment) => {
                self.resource()?.up(attachment)?;
                self.hold_resync(true)?;
            }
            Operation::Down => {
                let writer = self.writer.take();
                self.resource()?.down(|| Ok(drop(writer.map(JoinHandle::join))))?;
            }
            Operation::Connect(link, peer) => {
                self.resource()?
                    .connect(link, &Route { own: address(at), peer: address(peer), key: "07".repeat(20) })?;
            }
            Operation::Disconnect => self.resource()?.disconnect()?,
            Operation::Leave => self.leave()?,
            Operation::Arm => self.resource()?.arm()?,
            Operation::Disarm => self.resource()?.disarm()?,
            Operation::Promote => self.resource()?.promote()?,
            Operation::Demote => self.resource()?.demote()?,
            Operation::Resume => self.resource()?.resume()?,
            Operation::MarkAll => self.resource()?.mark_all()?,
            Operation::Write(block) => self.write(block)?,
            Operation::FailDisk(is_failing) => self.fail_disk(is_failing)?,
            Operation::Cut(true) => {
                let ip = address(at).ip();
                shell(&format!(
                    "nft 'table ip trial{at} {{ chain out {{ type filter hook input priority 0; ip saddr {ip} drop; ip daddr {ip} drop; }}; }}'"
                ))?;
            }
            Operation::Cut(false) => drop(shell(&format!("nft 'table ip trial{at}; delete table ip trial{at}'"))?),
        }
        Ok(())
    }

    /// A paused resynchronization lets the comparison see the states that it passes through.
    pub fn hold_resync(&self, is_held: bool) -> Result<()> {
        let path = self.path()?;
        shell(&format!("drbdsetup {} {}", if is_held { "pause-sync" } else { "resume-sync" }, path.display())).map(drop)
    }

    fn erase(&self) -> Result<()> {
        ensure!(!self.is_disk_failing, "the disk fails");
        shell(&format!("rm -rf {}", self.files.dir.display())).map(drop)
    }

    fn leave(&self) -> Result<()> {
        let name = resource_name(self.files.id, self.device()?.context("no resource")?.attachment);
        let Some([own, peer]) = Settings(&shell(&format!("drbdsetup show {name}"))?).addresses() else { return Ok(()) };
        shell(&format!("drbdsetup disconnect {own} {peer}")).map(drop)
    }

    fn write(&mut self, block: u32) -> Result<()> {
        let device = File::options().write(true).custom_flags(O_DIRECT | O_SYNC).open(self.path()?)?;
        let offset = u64::from(block) * BLOCK_BYTES as u64;
        self.writer =
            Some(std::thread::spawn(move || device.write_all_at(&Box::new(Block([1; BLOCK_BYTES])).0, offset)));
        Ok(())
    }

    /// The disk keeps all that was written before its failure, as in the simulation.
    fn fail_disk(&mut self, is_failing: bool) -> Result<()> {
        if std::mem::replace(&mut self.is_disk_failing, is_failing) == is_failing {
            return Ok(());
        }

        let at = self.at;
        let disk = format!("{RUN_DIR}/disk{at}");
        let load = |target: &str| {
            format!("dmsetup load trial{at} --table '0 {DISK_SECTORS} {target}'; dmsetup resume --noudevsync trial{at}")
        };
        let script = if is_failing {
            load("error")
        } else {
            format!("umount {disk}; {}; mount /dev/mapper/trial{at} {disk}", load(&format!("linear {} 0", self.medium)))
        };
        shell(&script).map(drop)
    }

    /// Leaves the machine without a copy and without faults.
    pub fn reset(&mut self) -> Result<()> {
        let steps = [Operation::Down, Operation::Cut(false), Operation::FailDisk(false), Operation::Erase];
        steps.into_iter().try_for_each(|operation| self.apply(operation))
    }
}
