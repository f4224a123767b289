//! Names of snapshots: `PREFIX-NODE-SECONDS.TAG.snapshot`, or `.snapshot.gz` if compressed.
//!
//! The tag is random, so that servers with one node name never choose the same file. Earlier versions had none.
//! It ends with `.SEQUENCE` if the time does not tell the order of saving, so that a damaged file keeps its place.

use std::collections::BTreeSet;

const PLAIN: &str = ".snapshot";
const COMPRESSED: &str = ".snapshot.gz";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// `PREFIX-NODE`
    series: String,
    /// Approximate time of the snapshot, in seconds since the Unix epoch.
    pub secs: i64,
    tag: Option<String>,
    compressed: bool,
}

impl Name {
    pub fn new(prefix: &str, node: &str, secs: i64, compressed: bool) -> Self {
        Self { series: format!("{prefix}-{node}"), secs, tag: None, compressed }
    }

    pub(crate) fn with_tag(self, tag: String) -> Self {
        Self { tag: Some(tag), ..self }
    }

    /// The place of the snapshot `file` in the order of saving, as far as its name tells.
    pub(crate) fn sequence_of(file: &str) -> Option<i64> {
        let name = Self::parse(file)?;
        let sequence = name.tag.as_ref().and_then(|tag| tag.split_once('.')?.1.parse().ok());
        Some(sequence.unwrap_or(name.secs))
    }

    /// Whether no other server can have chosen this name.
    pub(crate) fn is_unique(&self) -> bool {
        self.tag.is_some()
    }

    /// The prefix, if the name fits a snapshot of `node`.
    pub(crate) fn prefix_before(&self, node: &str) -> Option<&str> {
        self.series.strip_suffix(node)?.strip_suffix('-')
    }

    /// Whether only the tag and the compression differ.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.series == other.series && self.secs == other.secs
    }

    pub fn file(&self) -> String {
        let tag = self.tag.as_ref().map(|tag| format!(".{tag}")).unwrap_or_default();
        format!("{}-{}{tag}{}", self.series, self.secs, if self.compressed { COMPRESSED } else { PLAIN })
    }

    /// Parses the name of a file.
    pub fn parse(file: &str) -> Option<Self> {
        let (stem, compressed) = match file.strip_suffix(COMPRESSED) {
            Some(stem) => (stem, true),
            None => (file.strip_suffix(PLAIN)?, false),
        };
        let (series, end) = stem.rsplit_once('-')?;
        let (secs, tag) = end.split_once('.').map_or((end, None), |(secs, tag)| (secs, Some(tag.to_owned())));
        Some(Self { series: series.to_owned(), secs: secs.parse().ok()?, tag, compressed })
    }
}

pub(crate) fn is_snapshot(file: &str) -> bool {
    file.ends_with(PLAIN) || file.ends_with(COMPRESSED)
}

/// Whether `file` is a snapshot of `node` that was not written to its end.
pub(crate) fn is_partial_of(file: &str, node: &str) -> bool {
    let name = file.strip_suffix(".partial").and_then(|rest| Name::parse(rest.trim_end_matches(".partial")));
    name.is_some_and(|name| name.series.ends_with(&format!("-{node}")))
}

/// Retention of the scheduled snapshots of one server. It judges by names, so give it only files that are known to be
/// that server's own.
#[derive(Clone, Copy)]
pub struct Retention<'a> {
    pub prefix: &'a str,
    pub node: &'a str,
    /// Snapshots that this server is known to have saved, under whatever node name.
    pub saved: &'a BTreeSet<String>,
    /// The snapshot that was just saved. It is always kept.
    pub newest: &'a str,
    pub keep: usize,
    /// Maximum total size.
    pub keep_bytes: u64,
}

impl Retention<'_> {
    /// Whether `file` is a scheduled snapshot of this server.
    pub fn covers(&self, file: &str) -> bool {
        let name = Name::parse(file);
        let node = name.as_ref().and_then(|name| name.series.strip_prefix(self.prefix)?.strip_prefix('-'));
        node.is_some_and(|node| node == self.node || self.saved.contains(file))
    }

    /// Returns the snapshots to delete, oldest first. Snapshots that seem newer than the newest one were saved while
    /// the clock was ahead. Their age is unknown, so they are deleted first.
    pub fn expired(&self, files: Vec<(String, u64)>) -> Vec<String> {
        let taken = Name::parse(self.newest).map_or(i64::MAX, |name| name.secs);
        let named = files.into_iter().filter_map(|(file, bytes)| Some((Name::parse(&file)?, file, bytes)));
        let mut named: Vec<_> = named.filter(|(_, file, _)| self.covers(file)).collect();
        named.sort_by_key(|(name, file, _)| (file != self.newest, name.secs > taken, std::cmp::Reverse(name.secs)));
        let mut sum = 0_u64;
        let is_kept = |(at, (_, _, bytes)): (usize, &(Name, String, u64))| {
            sum = sum.saturating_add(*bytes);
            at == 0 || at < self.keep && sum <= self.keep_bytes
        };
        let kept = named.iter().enumerate().map(is_kept).take_while(|is_kept| *is_kept).count();
        named.drain(kept..).rev().map(|(_, file, _)| file).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNBOUNDED: u64 = u64::MAX;

    fn expired(files: &[(String, u64)], keep: usize, keep_bytes: u64) -> Vec<String> {
        let newest = files.first().map_or("", |(file, _)| file);
        let retention = Retention { prefix: "daily", node: "a", saved: &BTreeSet::new(), newest, keep, keep_bytes };
        retention.expired(files.to_vec())
    }

    fn daily(secs: i64, bytes: u64) -> (String, u64) {
        (Name::new("daily", "a", secs, true).file(), bytes)
    }

    #[test]
    fn retention_counts_per_server_and_prefix() {
        let of = |prefix, node, secs| Name::new(prefix, node, secs, secs % 2 == 0).file();
        let mut files: Vec<String> = (7..13).rev().map(|secs| of("daily", "a", secs)).collect();
        files.extend([of("daily", "a-b", 1), of("on-demand", "a", 1), "daily-a-x.snapshot".into(), "notes".into()]);
        let sized: Vec<(String, u64)> = files.iter().map(|file| (file.clone(), 5)).collect();
        assert_eq!(expired(&sized, 4, UNBOUNDED), ["daily-a-7.snapshot", "daily-a-8.snapshot.gz"]);
    }

    #[test]
    fn the_oldest_snapshots_are_deleted_first() {
        let files = [daily(9, 40), daily(8, 30), daily(7, 20), daily(6, 1)];
        let left = |keep_bytes| files.len() - expired(&files, 9, keep_bytes).len();
        assert_eq!([91, 90, 89, 70, 69, 40].map(left), [4, 3, 2, 2, 1, 1]);
        assert_eq!(expired(&files, 9, 70), ["daily-a-6.snapshot.gz", "daily-a-7.snapshot.gz"]);
    }

    #[test]
    fn the_newest_snapshot_is_always_kept() {
        assert_eq!(expired(&[daily(9, 400), daily(8, 1)], 5, 100), ["daily-a-8.snapshot.gz"]);
        assert!(expired(&[daily(9, 400)], 5, 100).is_empty());
    }

    #[test]
    fn snapshots_from_the_future_do_not_displace_others() {
        let files = [daily(9, 1), daily(8, 1), daily(2_000, 1)];
        assert_eq!(expired(&files, 2, UNBOUNDED), ["daily-a-2000.snapshot.gz"]);
        assert_eq!(expired(&files, 1, UNBOUNDED), ["daily-a-2000.snapshot.gz", "daily-a-8.snapshot.gz"]);
    }
}
