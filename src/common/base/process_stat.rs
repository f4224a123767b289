//! Reads `/proc/PID/stat`.

use std::fs;
use std::io;
use std::path::Path;

/// Fields that the line lacks are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessStat {
    /// At most 15 bytes, which the process chooses.
    pub name: String,
    pub parent: i32,
    /// User and system time, in hundredths of a second.
    pub cpu_ticks: u64,
    pub threads: u64,
    pub virtual_bytes: u64,
    pub resident_pages: u64,
}

impl ProcessStat {
    /// `process` is its folder, such as `/proc/1`. Fails if the process is gone.
    pub fn read(process: &Path) -> io::Result<Self> {
        let line = fs::read(process.join("stat"))?;
        Self::parse(&line).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn parse(line: &[u8]) -> Option<Self> {
        // "PID (NAME) STATE PARENT ...". The name may contain parentheses, and need not be UTF-8.
        let line = String::from_utf8_lossy(line);
        let (_pid, rest) = line.split_once('(')?;
        let (name, rest) = rest.rsplit_once(") ")?;

        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let number = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
        Some(Self {
            name: name.to_owned(),
            parent: fields.get(1)?.parse().ok()?,
            cpu_ticks: number(11) + number(12),
            threads: number(17),
            virtual_bytes: number(20),
            resident_pages: number(21),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_shifts_the_fields() {
        let line = b"9 (a) S 2 (\xff) S 7 9 9 0 -1 64 1 1 1 1 30 12 1 1 20 0 3 0 99 8192 2 1\n";
        let expected = ProcessStat {
            name: "a) S 2 (\u{fffd}".to_owned(),
            parent: 7,
            cpu_ticks: 42,
            threads: 3,
            virtual_bytes: 8192,
            resident_pages: 2,
        };
        assert_eq!(ProcessStat::parse(line), Some(expected));
        assert_eq!(ProcessStat::parse(b""), None);
    }
}
