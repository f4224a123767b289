//! The user's home directory, without `getpwuid`: a static binary must not load NSS modules.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// `$HOME` or, for a service that has none, the directory in `/etc/passwd`.
pub fn directory() -> Option<PathBuf> {
    match std::env::var_os("HOME") {
        Some(home) if !home.is_empty() => Some(home.into()),
        _ => in_passwd(&std::fs::read("/etc/passwd").ok()?, nix::unistd::getuid().as_raw()),
    }
}

fn in_passwd(passwd: &[u8], uid: u32) -> Option<PathBuf> {
    let uid = uid.to_string();
    passwd.split(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = line.split(|byte| *byte == b':');
        fields.nth(2).filter(|id| *id == uid.as_bytes())?;
        fields.nth(2).map(|home| OsStr::from_bytes(home).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_with_the_uid_names_the_directory() {
        let passwd = b"root:x:0:1000::/root:/bin/sh\n\nzoe:x:1000:0:Zo\xeb:/home/zoe:/bin/sh\n";
        assert_eq!(in_passwd(passwd, 1000), Some("/home/zoe".into()));
        assert_eq!(in_passwd(passwd, 100), None);
    }
}
