//! Keeps the device of a raw block volume open while a pod has it. Blocks.
//!
//! A container has only the device's number. Unless the device is open, the kernel gives that number to the next disk
//! when this one disappears, and the container would write there. A loop device keeps it open, also without skiff.
//!
//! The loop device is read-only and begins behind the end of any disk, so udev and LVM find nothing on it. Its offset
//! follows from the pod's link to the device, which makes that link its only record.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::libc::ENXIO;
use sha2::{Digest, Sha256};

use super::loop_device;
use crate::syscalls::{self, LoopUse};
use crate::volume_dir::if_exists;
use crate::wanted::DEVICES_DIR;

const BLOCK_DEVICES: &str = "/sys/block";
const OFFSET_MIN: u64 = 1 << 62;

/// Pins the device at `link`, which is `UID/volumeDevices/PLUGIN/NAME`. Idempotent.
pub fn hold(link: &Path) -> io::Result<()> {
    let meta = fs::metadata(link)?;
    if !meta.file_type().is_block_device() || !pins_of(link, BLOCK_DEVICES.as_ref())?.is_empty() {
        return Ok(());
    }

    // Opened through a driver's bind mount, it would keep the driver from unmounting that.
    let device = node_in_dev(meta.rdev()).unwrap_or_else(|| link.to_owned());
    let backing = File::open(device)?;
    loop_device::attach(&backing, LoopUse::Pin { offset: offset_of(link) }).map(drop)
}

/// Releases the devices whose links are in `dir`, the `volumeDevices` of a pod. Idempotent.
pub fn release_all(dir: &Path) -> io::Result<()> {
    links_in(dir)?.iter().try_for_each(|link| release(link))
}

/// Releases the raw block devices of all pods in `pods`, whose containers must have ended. Idempotent and blocking.
///
/// The links in `pods` are the only record, so this has to precede their removal.
pub fn unpin_devices(pods: &Path) -> io::Result<()> {
    let dirs = entries(pods)?.into_iter().map(|pod| pod.join(DEVICES_DIR)).filter(|dir| dir.is_dir());
    // A failure does not keep the pins of other pods.
    let results: Vec<io::Result<()>> = dirs.map(|dir| release_all(&dir)).collect();
    results.into_iter().collect()
}

fn release(link: &Path) -> io::Result<()> {
    for pin in pins_of(link, BLOCK_DEVICES.as_ref())? {
        match File::open(pin).and_then(|pin| syscalls::detach_loop(&pin)) {
            // An earlier release had to wait for a reader, such as udev, and has just ended.
            Err(error) if error.raw_os_error() == Some(ENXIO) => (),
            result => result?,
        }
    }
    Ok(())
}

fn links_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let each: io::Result<Vec<_>> = entries(dir)?.iter().map(|plugin| entries(plugin)).collect();
    Ok(each?.concat())
}

/// It does not depend on the kubelet's directory, which has several names.
fn offset_of(link: &Path) -> u64 {
    let names: PathBuf = link.iter().rev().take(4).collect();
    let digest = Sha256::digest(names.as_os_str().as_encoded_bytes());
    let hash = digest.iter().take(6).fold(0, |hash, byte| (hash << 8) | u64::from(*byte));
    OFFSET_MIN + hash * 4096
}

fn pins_of(link: &Path, block_devices: &Path) -> io::Result<Vec<PathBuf>> {
    let offset = offset_of(link).to_string();
    let is_pin = |device: &PathBuf| fs::read_to_string(device.join("loop/offset")).is_ok_and(|it| it.trim() == offset);
    let pins = entries(block_devices)?.into_iter().filter(is_pin);
    Ok(pins.filter_map(|pin| Some(Path::new("/dev").join(pin.file_name()?))).collect())
}

fn node_in_dev(number: u64) -> Option<PathBuf> {
    let entry = format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    let node = Path::new("/dev").join(fs::read_link(entry).ok()?.file_name()?);
    fs::metadata(&node).is_ok_and(|meta| meta.rdev() == number).then_some(node)
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if_exists(fs::read_dir(dir))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_finds_only_its_own_pin_of_a_volume() {
        let sys = tempfile::tempdir().unwrap();
        let link = |root: &str, pod: &str, name: &str| PathBuf::from(format!("{root}/{pod}/volumeDevices/csi/{name}"));
        let offsets = [0, offset_of(&link("/pods", "a", "pv")), offset_of(&link("/pods", "b", "pv"))];
        for (number, offset) in offsets.iter().enumerate() {
            let dir = sys.path().join(format!("loop{number}/loop"));
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("offset"), format!("{offset}\n")).unwrap();
        }
        fs::create_dir(sys.path().join("sda")).unwrap();

        assert_eq!(pins_of(&link("/moved/pods", "a", "pv"), sys.path()).unwrap(), [Path::new("/dev/loop1")]);
        assert!(pins_of(&link("/pods", "a", "other"), sys.path()).unwrap().is_empty());
    }

    #[test]
    fn unpinning_passes_over_what_has_no_pin() {
        let pods = tempfile::tempdir().unwrap();
        let devices = pods.path().join("raw").join(DEVICES_DIR);
        fs::create_dir_all(devices.join("csi")).unwrap();
        std::os::unix::fs::symlink("/absent", devices.join("csi/pv")).unwrap();
        fs::create_dir(pods.path().join("plain")).unwrap();
        fs::write(pods.path().join("file"), "").unwrap();

        assert_eq!(links_in(&devices).unwrap(), [devices.join("csi/pv")]);
        unpin_devices(pods.path()).unwrap();
        unpin_devices(&pods.path().join("absent")).unwrap();
    }
}
