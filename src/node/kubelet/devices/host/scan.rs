//! Finds the device nodes that a selector means. Blocks.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::selector::Selector;
use super::{DeviceNode, Identity};

/// Below a directory of `/dev`, or a USB device in sysfs.
const DEPTH_MAX: usize = 8;
/// Set in the number of a block device, since both kinds have the same numbers.
const BLOCK: u64 = 1 << 63;

/// The nodes of each device by its ID: its path, or its USB port. `root` is `/`, except in tests.
pub fn devices(root: &Path, selector: &Selector) -> BTreeMap<String, Vec<DeviceNode>> {
    let mut found: BTreeMap<_, Vec<_>> = match selector {
        Selector::Path(pattern) => {
            let at = |path: PathBuf| (path.to_string_lossy().into_owned(), nodes_at(root, &path, DEPTH_MAX));
            matching(root, pattern).into_iter().map(at).collect()
        }
        Selector::Usb { vendor, product, serial } => {
            let has = |dir: &Path, file: &str, value: &str| {
                fs::read_to_string(dir.join(file)).is_ok_and(|it| it.trim() == value)
            };
            let is_meant = |dir: &PathBuf| {
                has(dir, "idVendor", vendor)
                    && has(dir, "idProduct", product)
                    && serial.iter().all(|it| has(dir, "serial", it))
            };
            let of_port = |dir: PathBuf| {
                (format!("usb-{}", dir.file_name().unwrap_or_default().display()), usb_nodes(root, &dir, DEPTH_MAX))
            };
            entries(&root.join("sys/bus/usb/devices")).into_iter().filter(is_meant).map(of_port).collect()
        }
    };
    found.retain(|_, nodes| !nodes.is_empty());
    found
}

/// Where the nodes of such devices come and go.
pub fn directories(selector: &Selector) -> Vec<PathBuf> {
    match selector {
        Selector::Path(path) => path.ancestors().take_while(|dir| *dir != Path::new("/")).map(Path::to_owned).collect(),
        Selector::Usb { .. } => {
            let classes = ["/dev", "/dev/bus/usb", "/dev/snd", "/dev/input", "/dev/usb"].map(PathBuf::from);
            [&classes[..], &entries(Path::new("/dev/bus/usb"))].concat()
        }
    }
}

fn matching(root: &Path, pattern: &Path) -> Vec<PathBuf> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    let Some((start, end)) = name.split_once('*') else { return vec![pattern.to_owned()] };
    let names = entries(&under(root, &pattern.with_file_name("")))
        .into_iter()
        .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
    let is_match = |name: &String| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end));
    names.filter(is_match).map(|name| pattern.with_file_name(name)).collect()
}

/// Links in a directory are left out: they lead to its nodes, or out of it.
fn nodes_at(root: &Path, path: &Path, depth: usize) -> Vec<DeviceNode> {
    if let Some(node) = node(root, path) {
        return vec![node];
    }
    let inner = entries(&under(root, path)).into_iter().filter(|entry| depth > 0 && !entry.is_symlink());
    inner.flat_map(|entry| nodes_at(root, &path.join(entry.file_name().unwrap_or_default()), depth - 1)).collect()
}

/// Those of its drivers, such as a serial port, and then its raw node.
fn usb_nodes(root: &Path, dir: &Path, depth: usize) -> Vec<DeviceNode> {
    // What is plugged into a hub is another device.
    let is_part =
        |entry: &PathBuf| depth > 0 && !entry.is_symlink() && entry.is_dir() && !entry.join("idVendor").exists();
    let mut nodes: Vec<_> =
        entries(dir).into_iter().filter(is_part).flat_map(|part| usb_nodes(root, &part, depth - 1)).collect();

    let uevent = fs::read_to_string(dir.join("uevent")).unwrap_or_default();
    let name = uevent.lines().find_map(|line| line.strip_prefix("DEVNAME="));
    nodes.extend(name.and_then(|name| node(root, &Path::new("/dev").join(name))));
    nodes
}

fn node(root: &Path, path: &Path) -> Option<DeviceNode> {
    let host_path = under(root, path).canonicalize().ok()?;
    let meta = fs::metadata(&host_path).ok()?;
    let kind = meta.file_type();
    (kind.is_char_device() || kind.is_block_device()).then(|| DeviceNode {
        path: path.to_string_lossy().into_owned(),
        host_path: host_path.to_string_lossy().into_owned(),
        identity: Identity { number: meta.rdev() | if kind.is_block_device() { BLOCK } else { 0 }, inode: meta.ino() },
        group: (meta.gid() != 0).then(|| meta.gid().into()),
    })
}

fn under(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::HostDevice;
    use super::*;

    #[test]
    fn a_usb_device_has_the_nodes_of_its_drivers_but_not_those_behind_it() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join("sys/bus/usb/devices").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for (port, serial, raw) in [("1-1", "A", "raw1"), ("1-2", "B", "raw2"), ("1-1/1-1.1", "C", "raw3")] {
            write(&format!("{port}/idVendor"), "0403\n");
            write(&format!("{port}/idProduct"), "6001\n");
            write(&format!("{port}/serial"), serial);
            write(&format!("{port}/uevent"), &format!("MAJOR=189\nDEVNAME={raw}\n"));
        }
        write("1-1/1-1:1.0/ttyUSB7/tty/ttyUSB7/uevent", "DEVNAME=ttyUSB7\n");
        fs::create_dir(root.path().join("dev")).unwrap();
        for name in ["raw1", "raw2", "raw3", "ttyUSB7"] {
            symlink("/dev/null", root.path().join("dev").join(name)).unwrap();
        }

        let found = |selector: &str| {
            let all = devices(root.path(), &format!("a={selector}").parse::<HostDevice>().unwrap().selector);
            let paths =
                |nodes: &Vec<DeviceNode>| nodes.iter().map(|node| node.path.clone()).collect::<Vec<_>>().join(" ");
            all.iter().map(|(id, nodes)| format!("{id}: {}", paths(nodes))).collect::<Vec<_>>()
        };
        assert_eq!(found("usb:0403:6001"), ["usb-1-1: /dev/ttyUSB7 /dev/raw1", "usb-1-2: /dev/raw2"]);
        assert_eq!(found("usb:0403:6001:B"), ["usb-1-2: /dev/raw2"]);
        assert_eq!(found("/dev/tty*7"), ["/dev/ttyUSB7: /dev/ttyUSB7"]);
        assert_eq!(found("/dev/missing"), [""; 0]);
    }
}
