//! What one container uses.

use skiff_object::Timestamp;

/// Resource usage of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Used {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub container: String,
    pub id: String,
    pub cpu_nanos: u64,
    /// Working set.
    pub memory_bytes: u64,
    /// Writable layer; 0 unless it was asked for.
    pub disk_bytes: u64,
    pub disk_inodes: u64,
    pub at_nanos: i64,
}

impl Used {
    pub fn at(&self) -> Timestamp {
        Timestamp::from_nanos(i128::from(self.at_nanos))
    }
}
