//! When the log of a container is rotated, and how many files are kept.

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub bytes_max: u64,
    /// Including the current log.
    pub files_max: usize,
}
