//! The options of a mount, as in fstab, divided into flags, ID maps and data for the file system.

use std::path::{Path, PathBuf};

use rustix::mount::MountFlags;

use super::loop_device::Caching;
use crate::error::{Error, Result};

#[derive(Debug, PartialEq)]
pub struct MountOptions {
    pub flags: MountFlags,
    pub id_maps: Option<IdMaps>,
    /// The source is a file that needs a loop device.
    pub loop_device: Option<Caching>,
    data: Vec<String>,
}

/// In the format of `/proc/PID/uid_map`.
#[derive(Debug, PartialEq)]
pub struct IdMaps {
    pub users: String,
    pub groups: String,
}

impl MountOptions {
    pub fn parse(options: &[String]) -> Result<MountOptions> {
        let mut flags = MountFlags::empty();
        let mut data = Vec::new();
        let mut users = None;
        let mut groups = None;
        for option in options {
            if let Some(flag) = flag_set_by(option) {
                flags.insert(flag);
            } else if let Some(flag) = flag_cleared_by(option) {
                flags.remove(flag);
            } else if let Some(map) = option.strip_prefix("uidmap=") {
                users = Some(id_map(map));
            } else if let Some(map) = option.strip_prefix("gidmap=") {
                groups = Some(id_map(map));
            } else if option == "remount" {
                return Err(Error::Unimplemented(format!("the mount option {option} needs containerd's own shim")));
            } else {
                data.push(option.clone());
            }
        }

        if users.is_some() != groups.is_some() {
            return Err(Error::InvalidArgument("a mount needs both uidmap and gidmap, or neither".into()));
        }
        let id_maps = users.zip(groups).map(|(users, groups)| IdMaps { users, groups });

        let mut take = |name: &str| data.extract_if(.., |option| option == name).count() > 0;
        let loop_device = take("loop").then(|| if take("direct-io") { Caching::Direct } else { Caching::Buffered });
        Ok(MountOptions { flags, id_maps, loop_device, data })
    }

    pub fn data(&self) -> String {
        self.data.join(",")
    }

    /// Makes the lower layers of an overlay relative to the deepest directory above them all, and returns that.
    pub fn shorten_layers(&mut self) -> Option<PathBuf> {
        let option = self.data.iter_mut().find(|option| option.starts_with("lowerdir="))?;
        let layers: Vec<&Path> = option.strip_prefix("lowerdir=")?.split(':').map(Path::new).collect();
        let is_common =
            |directory: &&Path| layers.iter().all(|layer| layer != directory && layer.starts_with(directory));
        let common = layers.first()?.ancestors().find(is_common).filter(|common| common.parent().is_some())?.to_owned();

        let relative: Option<Vec<&str>> =
            layers.iter().map(|layer| layer.strip_prefix(&common).ok()?.to_str()).collect();
        *option = format!("lowerdir={}", relative?.join(":"));
        Some(common)
    }
}

/// From `container:host:length,...`. The kernel checks the numbers.
fn id_map(ranges: &str) -> String {
    ranges.replace(':', " ").replace(',', "\n")
}

fn flag_set_by(option: &str) -> Option<MountFlags> {
    Some(match option {
        "defaults" => MountFlags::empty(),
        "bind" => MountFlags::BIND,
        "rbind" => MountFlags::BIND | MountFlags::REC,
        "ro" => MountFlags::RDONLY,
        "nosuid" => MountFlags::NOSUID,
        "nodev" => MountFlags::NODEV,
        "noexec" => MountFlags::NOEXEC,
        "noatime" => MountFlags::NOATIME,
        "nodiratime" => MountFlags::NODIRATIME,
        "relatime" => MountFlags::RELATIME,
        "strictatime" => MountFlags::STRICTATIME,
        "sync" => MountFlags::SYNCHRONOUS,
        "dirsync" => MountFlags::DIRSYNC,
        "mand" => MountFlags::PERMIT_MANDATORY_FILE_LOCKING,
        _ => return None,
    })
}

fn flag_cleared_by(option: &str) -> Option<MountFlags> {
    match option {
        "rw" => Some(MountFlags::RDONLY),
        "async" => Some(MountFlags::SYNCHRONOUS),
        "suid" | "dev" | "exec" | "atime" | "diratime" => flag_set_by(&format!("no{option}")),
        "norelatime" | "nostrictatime" | "nomand" => flag_set_by(option.strip_prefix("no")?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<MountOptions> {
        MountOptions::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_last_flag_wins_and_the_rest_is_data() {
        let options = parse("ro nodev index=off rbind rw nosuid dev relatime norelatime volatile").unwrap();
        assert_eq!(options.flags, MountFlags::BIND | MountFlags::REC | MountFlags::NOSUID);
        assert_eq!(options.data(), "index=off,volatile");
    }

    #[test]
    fn the_options_of_a_loop_device_do_not_reach_the_file_system() {
        let options = parse("direct-io noload loop").unwrap();
        assert_eq!((options.loop_device, options.data()), (Some(Caching::Direct), "noload".into()));
        assert_eq!(parse("loop").unwrap().loop_device, Some(Caching::Buffered));
        assert_eq!(parse("direct-io").unwrap().data(), "direct-io");
    }

    #[test]
    fn id_maps_come_in_pairs() {
        let maps = parse("uidmap=0:1000:10,10:5000:1 gidmap=0:2000:10").unwrap().id_maps;
        assert_eq!(maps, Some(IdMaps { users: "0 1000 10\n10 5000 1".into(), groups: "0 2000 10".into() }));
        assert!(parse("uidmap=0:1000:10").is_err());
    }

    #[test]
    fn layers_are_shortened_by_whole_directories() {
        let shorten = |line: &str| {
            let mut options = parse(line).unwrap();
            options.shorten_layers().map(|common| format!("{} {}", common.display(), options.data()))
        };
        assert_eq!(shorten("upperdir=/s/3 lowerdir=/s/12/fs:/s/1/fs").unwrap(), "/s upperdir=/s/3,lowerdir=12/fs:1/fs");
        assert_eq!(shorten("lowerdir=/s/1/fs").unwrap(), "/s/1 lowerdir=fs");
        assert_eq!(shorten("lowerdir=/a/fs:/b/fs"), None);
    }
}
