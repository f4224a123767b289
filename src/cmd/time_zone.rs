//! The machine's time zone, in which CronJobs without `timeZone` run.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result};

use skiff_base::health::Fault;
use skiff_object::zone::Zone;

/// The largest zones have a few kB.
const FILE_BYTES_MAX: u64 = 1 << 20;

static UNKNOWN: Fault = Fault::warning(
    "TimeZoneUnknown",
    "the machine's time zone is not understood, so schedules run in UTC",
    "Set TZ to a name such as Europe/Berlin, and restart skiff.",
);

/// UTC, with a warning, if the setting is not understood.
pub fn local() -> Zone {
    let variable = std::env::var_os("TZ").map(|value| value.to_string_lossy().into_owned());
    find(variable.as_deref(), Path::new("/etc/localtime")).unwrap_or_else(|error| {
        tracing::warn!("CronJobs without timeZone run in UTC: {error:#}; set TZ to a name such as Europe/Berlin");
        UNKNOWN.raise("", &format!("{error:#}"));
        Zone::UTC
    })
}

fn find(variable: Option<&str>, localtime: &Path) -> Result<Zone> {
    match variable.map(|value| value.trim().trim_start_matches(':')) {
        Some(path) if path.starts_with('/') => read(Path::new(path)),
        Some(name) => {
            let zone = Zone::named(name).or_else(|| Zone::from_posix(name));
            zone.with_context(|| format!("TZ={name:?} is no time zone"))
        }
        None if localtime.exists() => read(localtime),
        // Without tzdata the link leads nowhere. The machine's other programs then use UTC too.
        None => Ok(Zone::UTC),
    }
}

fn read(path: &Path) -> Result<Zone> {
    let mut data = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut data))
        .with_context(|| format!("cannot read {}", path.display()))?;
    Zone::from_tzif(&data).with_context(|| format!("{} is no time zone file", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_object::Timestamp;

    #[test]
    fn the_variable_precedes_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("localtime");
        let offset = |variable| find(variable, &file).map(|zone| zone.print(Timestamp::UNIX_EPOCH)[19..].to_owned());
        assert_eq!(offset(None).unwrap(), "Z");

        // A header that counts one type and four characters, and that type.
        let tzif: [&[u8]; 5] = [b"TZif", &[0; 32], &[0, 0, 0, 1, 0, 0, 0, 4], &7_200_i32.to_be_bytes(), b"\0\0EET\0"];
        std::fs::write(&file, tzif.concat()).unwrap();
        assert_eq!(offset(None).unwrap(), "+02:00");
        assert_eq!(offset(file.to_str()).unwrap(), "+02:00");
        assert_eq!(offset(Some("")).unwrap(), "Z");
        for tokyo in ["Asia/Tokyo", ":Asia/Tokyo", "Asia/Tokyo\r", "JST-9"] {
            assert_eq!(offset(Some(tokyo)).unwrap(), "+09:00");
        }

        std::fs::write(&file, "Asia/Tokyo").unwrap();
        assert!(offset(None).unwrap_err().to_string().ends_with("localtime is no time zone file"));
        assert_eq!(offset(Some("Mars")).unwrap_err().to_string(), "TZ=\"Mars\" is no time zone");
    }
}
