//! Tells whether the kernel's software watchdog was loaded with `soft_noboot`, with which it only logs its expiry.
//!
//! The module does not show its parameters in sysfs. It logs them when it is loaded, but the log may have wrapped since.

use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use nix::libc;

/// The content of the device's file `identity`.
pub const IDENTITY: &str = "Software Watchdog";
const OPTION_DIRS: [&str; 4] = ["/etc/modprobe.d", "/run/modprobe.d", "/usr/lib/modprobe.d", "/lib/modprobe.d"];

pub fn never_resets() -> bool {
    // A read fails at the end of the log.
    let log = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg");
    let logged = log.into_iter().flat_map(|log| BufReader::new(log).lines().map_while(Result::ok));
    let last_load = logged.filter(|line| line.contains(";softdog: initialized.")).last();
    if let Some(line) = last_load {
        return forbids_reset(&line);
    }

    // A file that cannot be read has not configured the module either.
    let files = OPTION_DIRS.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let files = files.filter(|file| file.extension().is_some_and(|it| it == "conf"));
    let mut texts = files.chain([PathBuf::from("/proc/cmdline")]).flat_map(fs::read);
    texts.any(|text| String::from_utf8_lossy(&text).lines().any(forbids_reset))
}

/// `line` is from the kernel's log, its command line, or the configuration of modprobe.
fn forbids_reset(line: &str) -> bool {
    // The kernel takes a hyphen in a parameter's name for an underscore.
    let line = line.split('#').next().unwrap_or_default().replace('-', "_");
    let mut values = line.split_whitespace().filter_map(|word| word.split_once("soft_noboot=")).map(|(_, value)| value);
    line.contains("softdog") && values.next_back().is_some_and(|value| value != "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_is_found_in_each_of_its_places() {
        for (line, expected) in [
            ("6,9,1,-;softdog: initialized. soft_noboot=1 soft_margin=60 sec soft_panic=0 (nowayout=0)", true),
            ("6,9,1,-;softdog: initialized. soft_noboot=0 soft_margin=60 sec soft_panic=0 (nowayout=0)", false),
            ("ro quiet softdog.soft-noboot=1", true),
            ("options softdog soft_noboot=1", true),
            ("# options softdog soft_noboot=1", false),
            ("options s3c2410_wdt soft_noboot=1", false),
        ] {
            assert_eq!(forbids_reset(line), expected, "{line}");
        }
    }
}
