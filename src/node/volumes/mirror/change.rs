//! The changes of which a batch consists: Protobuf messages, each after its length. Paths are relative to the volume.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::attributes::Attributes;
use crate::omissions::Omissions;

/// The unit in which files are compared and sent.
pub const BLOCK_BYTES: u64 = 16 << 10;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Change {
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub path: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub number: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub data: Vec<u8>,
    #[prost(message, optional, tag = "5")]
    pub attributes: Option<Attributes>,
}

/// What creates an entry replaces whatever has its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    Remove = 0,
    Directory = 1,
    /// Creates a file of `number` bytes, and opens it.
    NewFile = 2,
    /// Opens a file, and sets its length to `number`.
    OldFile = 3,
    /// Writes `data` to the open file at the offset `number`.
    Block = 4,
    /// Makes a hole of the block of the open file at the offset `number`.
    Hole = 5,
    /// Closes the open file, which gets the attributes.
    CloseFile = 6,
    /// The directory gets the attributes.
    CloseDirectory = 7,
    /// With the text `data`.
    Symlink = 8,
    Fifo = 9,
    /// Another name of the file at the path `data`.
    HardLink = 10,
    EndOfLivePass = 11,
    Socket = 13,
    /// The character device 0:0, with which overlayfs marks a deleted file. It gives access to nothing.
    Whiteout = 14,
    /// `data` is the [`Summary`] of the volume.
    EndOfLastPass = 15,
}

/// What a pass has found in a tree. Digests cover the entries in the order of the walk.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Summary {
    /// The digest of paths, types, hard links, the texts of links and the bytes of files.
    #[prost(bytes = "vec", tag = "1")]
    pub contents: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub attributes: Vec<u8>,
    /// What no digest covers, since it is not sent.
    #[prost(message, required, tag = "3")]
    pub omissions: Omissions,
}

impl Change {
    pub fn new(kind: Kind, path: &Path) -> Self {
        Self { kind: kind as i32, path: path.as_os_str().as_bytes().to_vec(), ..Self::default() }
    }

    pub(crate) fn without_path(kind: Kind, number: u64) -> Self {
        Self { kind: kind as i32, number, ..Self::default() }
    }
}

pub fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}
