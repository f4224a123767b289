//! The metadata of a file, as every copy of a volume reads, sets and compares it. Blocks.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};

use prost::Message;
use rustix::fs::{self as sys, AtFlags, CWD, IFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

use skiff_base::beneath::Pinned;

/// The kernel's limit for a value, and for the list of names.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Tried first, since the kernel allocates as much as it is offered.
const USUAL_VALUE_BYTES: usize = 1024;
/// For all extended attributes of a file, so that a batch stays within its limit.
const ALL_VALUES_BYTES_MAX: usize = 512 << 10;

/// XFS lists each ACL a second time, in its own format.
const ALIASES: [&[u8]; 2] = [b"trusted.SGI_ACL_FILE", b"trusted.SGI_ACL_DEFAULT"];
/// The target's kernel sets these by its own policy. They are copied if it agrees, and neither removed nor compared.
const HOST_LABELS: [&[u8]; 5] =
    [b"security.selinux", b"security.SMACK64", b"security.ima", b"security.evm", b"btrfs.compression"];
/// The answers of a file system that cannot hold an attribute. ext4 has no space for more than one block of them.
const REFUSALS: [Errno; 7] =
    [Errno::OPNOTSUPP, Errno::NOSPC, Errno::TOOBIG, Errno::RANGE, Errno::INVAL, Errno::PERM, Errno::ACCESS];

#[derive(Clone, Copy)]
pub enum Inode<'a> {
    /// A regular file or a directory.
    Open(&'a File),
    /// What must not be opened: a link, a pipe, a socket or a device. The handle's path leads to a link, not through it.
    Pinned(&'a Pinned),
}

#[derive(Clone, PartialEq, Message)]
pub struct Attributes {
    #[prost(uint32, tag = "1")]
    user: u32,
    #[prost(uint32, tag = "2")]
    group: u32,
    #[prost(uint32, tag = "3")]
    mode: u32,
    #[prost(int64, tag = "4")]
    accessed_seconds: i64,
    #[prost(int64, tag = "5")]
    accessed_nanos: i64,
    #[prost(int64, tag = "6")]
    modified_seconds: i64,
    #[prost(int64, tag = "7")]
    modified_nanos: i64,
    /// Sorted by name. They include ACLs and capabilities.
    #[prost(message, repeated, tag = "8")]
    extended: Vec<Extended>,
    /// Immutable or append-only. No copy gets this flag: it could be neither updated nor erased.
    #[prost(bool, tag = "9")]
    is_locked: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Extended {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Attributes {
    /// Without extended attributes and flags.
    pub fn of(meta: &Metadata) -> Self {
        Self {
            user: meta.uid(),
            group: meta.gid(),
            mode: meta.mode() & 0o7777,
            accessed_seconds: meta.atime(),
            accessed_nanos: meta.atime_nsec(),
            modified_seconds: meta.mtime(),
            modified_nanos: meta.mtime_nsec(),
            extended: Vec::new(),
            is_locked: false,
        }
    }

    pub fn read(inode: Inode, meta: &Metadata) -> io::Result<Self> {
        Ok(Self { extended: inode.extended()?, is_locked: inode.is_locked(), ..Self::of(meta) })
    }

    /// Gives `inode` these attributes and no others, and reads them back. Returns the names of those that differ.
    ///
    /// The content must be complete, since a write clears set-ID bits and capabilities.
    pub fn apply(&self, inode: Inode) -> io::Result<Vec<String>> {
        // First, since a new owner clears them too.
        inode.set_owner(self.user, self.group)?;

        // Those of an earlier pass, and the ACLs that a new file has inherited from its directory.
        let present = inode.extended()?;
        for stale in present.iter().filter(|it| !it.is_host_label() && !self.extended.contains(it)) {
            unless_refused(inode.remove(&stale.name))?;
        }
        for wanted in self.extended.iter().filter(|it| !present.contains(it)) {
            unless_refused(inode.set(wanted))?;
        }

        // After the ACL, which sets the permission bits too.
        inode.set_mode(self.mode & 0o7777)?;
        inode.set_times(&Timestamps {
            last_access: Timespec { tv_sec: self.accessed_seconds, tv_nsec: self.accessed_nanos as _ },
            last_modification: Timespec { tv_sec: self.modified_seconds, tv_nsec: self.modified_nanos as _ },
        })?;

        // A file system may round a time, or ignore an owner, without an error.
        Ok(self.differences(&Self::read(inode, &inode.metadata()?)?))
    }

    /// Equal for two files if one is an exact copy of the other.
    pub(crate) fn comparable(&self) -> Vec<u8> {
        let extended = self.extended.iter().filter(|it| !it.is_host_label()).cloned().collect();
        Self { accessed_seconds: 0, accessed_nanos: 0, extended, ..*self }.encode_to_vec()
    }

    fn differences(&self, found: &Self) -> Vec<String> {
        let fields = [
            ("owner", self.user != found.user || self.group != found.group),
            ("mode", self.mode != found.mode),
            ("time", self.modified_seconds != found.modified_seconds || self.modified_nanos != found.modified_nanos),
            ("immutable or append-only flag", self.is_locked != found.is_locked),
        ];
        let mut names: Vec<String> = fields.iter().filter(|(_, differs)| *differs).map(|it| it.0.to_owned()).collect();

        let missing = self.extended.iter().filter(|it| !found.extended.contains(it));
        let surplus = found.extended.iter().filter(|it| self.extended.iter().all(|own| own.name != it.name));
        let differing = missing.chain(surplus).filter(|it| !it.is_host_label());
        names.extend(differing.map(|it| format!("attribute {}", it.name.escape_ascii())));
        names
    }
}

impl Extended {
    fn is_host_label(&self) -> bool {
        HOST_LABELS.contains(&&self.name[..])
    }
}

impl Inode<'_> {
    fn metadata(self) -> io::Result<Metadata> {
        match self {
            Self::Open(file) => file.metadata(),
            Self::Pinned(pinned) => pinned.metadata(),
        }
    }

    fn extended(self) -> io::Result<Vec<Extended>> {
        let listed = read_value(|buffer| match self {
            Self::Open(file) => sys::flistxattr(file, buffer),
            Self::Pinned(pinned) => sys::listxattr(pinned.path(), buffer),
        });
        let names = match listed {
            Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
            names => names?,
        };

        let mut all = Vec::new();
        let mut total_bytes = 0;
        for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty() && !ALIASES.contains(name)) {
            let value = read_value(|buffer| match self {
                Self::Open(file) => sys::fgetxattr(file, name, buffer),
                Self::Pinned(pinned) => sys::getxattr(pinned.path(), name, buffer),
            });
            let value = match value {
                // The pod has removed it.
                Err(Errno::NODATA) => continue,
                value => value?,
            };

            total_bytes += name.len() + value.len();
            if total_bytes > ALL_VALUES_BYTES_MAX {
                return Err(io::Error::other("a file has more than 512 KiB of extended attributes"));
            }
            all.push(Extended { name: name.to_vec(), value });
        }
        all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// A file system that does not know the request has no such flags.
    fn is_locked(self) -> bool {
        let Self::Open(file) = self else { return false };
        sys::ioctl_getflags(file).is_ok_and(|flags| flags.intersects(IFlags::IMMUTABLE | IFlags::APPEND))
    }

    fn set(self, Extended { name, value }: &Extended) -> Result<(), Errno> {
        match self {
            Self::Open(file) => sys::fsetxattr(file, &name[..], value, XattrFlags::empty()),
            Self::Pinned(pinned) => sys::setxattr(pinned.path(), &name[..], value, XattrFlags::empty()),
        }
    }

    fn remove(self, name: &[u8]) -> Result<(), Errno> {
        match self {
            Self::Open(file) => sys::fremovexattr(file, name),
            Self::Pinned(pinned) => sys::removexattr(pinned.path(), name),
        }
    }

    fn set_owner(self, user: u32, group: u32) -> io::Result<()> {
        match self {
            Self::Open(file) => fchown(file, Some(user), Some(group)),
            Self::Pinned(pinned) => chown(pinned.path(), Some(user), Some(group)),
        }
    }

    fn set_mode(self, mode: u32) -> io::Result<()> {
        match self {
            Self::Open(file) => file.set_permissions(Permissions::from_mode(mode)),
            Self::Pinned(pinned) if pinned.metadata()?.is_symlink() => Ok(()),
            Self::Pinned(pinned) => fs::set_permissions(pinned.path(), Permissions::from_mode(mode)),
        }
    }

    fn set_times(self, times: &Timestamps) -> Result<(), Errno> {
        match self {
            Self::Open(file) => sys::futimens(file, times),
            Self::Pinned(pinned) => sys::utimensat(CWD, pinned.path(), times, AtFlags::empty()),
        }
    }
}

/// Never asks for the size with an empty buffer: rustix limits the answer to the buffer's length.
fn read_value(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let mut usual = [0; USUAL_VALUE_BYTES];
    match read(&mut usual) {
        Err(Errno::RANGE) => (),
        length => return Ok(usual[..length?].to_vec()),
    }
    let mut large = vec![0; VALUE_BYTES_MAX];
    let length = read(&mut large)?;
    Ok(large[..length].to_vec())
}

/// What was refused is found when the attributes are read back.
fn unless_refused(result: Result<(), Errno>) -> Result<(), Errno> {
    result.or_else(|errno| if REFUSALS.contains(&errno) { Ok(()) } else { Err(errno) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::beneath::Dir;

    fn set(file: &File, name: &str, value: &[u8]) {
        sys::fsetxattr(file, name, value, XattrFlags::empty()).unwrap();
    }

    fn get(file: &File, name: &str) -> Option<Vec<u8>> {
        let mut value = vec![0; VALUE_BYTES_MAX];
        sys::fgetxattr(file, name, &mut value[..]).ok().map(|length| value[..length].to_vec())
    }

    fn read(file: &File) -> Attributes {
        Attributes::read(Inode::Open(file), &file.metadata().unwrap()).unwrap()
    }

    #[test]
    fn a_copy_gets_the_extended_attributes_and_loses_its_own() {
        let [from, to] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        set(&from, "user.empty", b"");
        set(&from, "user.large", &[7; 2 * USUAL_VALUE_BYTES]);
        set(&to, "user.large", b"outdated");
        set(&to, "user.removed", b"outdated");

        assert!(read(&from).apply(Inode::Open(&to)).unwrap().is_empty());

        assert_eq!(get(&to, "user.empty"), Some(Vec::new()));
        assert_eq!(get(&to, "user.large"), Some(vec![7; 2 * USUAL_VALUE_BYTES]));
        assert_eq!(get(&to, "user.removed"), None);
    }

    #[test]
    fn what_the_target_refuses_is_named() {
        let file = tempfile::tempfile().unwrap();
        let extended = vec![Extended { name: b"unknown.name".to_vec(), value: b"value".to_vec() }];
        let wanted = Attributes { extended, is_locked: true, ..read(&file) };

        let differences = wanted.apply(Inode::Open(&file)).unwrap();
        assert_eq!(differences, ["immutable or append-only flag", "attribute unknown.name"]);
    }

    #[test]
    fn the_attributes_of_a_link_do_not_reach_its_target() {
        let root = tempfile::tempdir().unwrap();
        let dir = Dir::open(root.path()).unwrap();
        let file = dir.create_file("file").unwrap();
        set(&file, "user.own", b"value");
        let before = read(&file);
        std::os::unix::fs::symlink(root.path().join("file"), root.path().join("link")).unwrap();

        let link = dir.pin("link").unwrap();
        let wanted = Attributes { modified_seconds: -5, ..Attributes::of(&link.metadata().unwrap()) };
        assert!(wanted.apply(Inode::Pinned(&link)).unwrap().is_empty());

        assert_eq!(link.metadata().unwrap().mtime(), -5);
        assert_eq!(read(&file), before);
    }
}
