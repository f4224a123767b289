//! Finds the files of an agent that a failing disk has left empty or unreadable, so that a join replaces them.

use std::io::ErrorKind;

use anyhow::{Context, Result};

use super::{
    AUTHORITY, AgentFiles, JOINED, JoinResponse, KUBELET, NEXT_PASSWORD, OFFLINE_KEY, PASSWORD, PROXY, SERVING,
};
use skiff_base::fs;
use skiff_security::pki::FORMER_HASHES;
use skiff_security::{ca, tls, x509};

impl AgentFiles {
    /// Leaves the password: only a server can say whether another one will do.
    pub(super) fn repair(&self) -> Result<()> {
        for name in [KUBELET, PROXY, SERVING] {
            self.remove_if_damaged(&format!("{name}.key"), |key| ca::request(key).is_ok())?;
        }
        self.remove_if_damaged(JOINED, |text| serde_json::from_str::<JoinResponse>(text).is_ok())?;
        for name in [OFFLINE_KEY, FORMER_HASHES, NEXT_PASSWORD] {
            self.remove_if_damaged(name, is_text)?;
        }

        // A verified server has sent this copy, so it needs neither a token nor a connection.
        if self.remove_if_damaged(AUTHORITY, is_authority)?
            && let Some(answer) = self.answer()?.filter(|answer| is_authority(&answer.server_ca))
        {
            fs::write_atomic(&self.at(AUTHORITY), answer.server_ca.as_bytes(), 0o600)?;
        }
        Ok(())
    }

    pub(super) fn has_damaged_password(&self) -> Result<bool> {
        self.is_damaged(PASSWORD, is_text)
    }

    /// Returns whether it was damaged.
    fn remove_if_damaged(&self, name: &str, is_valid: fn(&str) -> bool) -> Result<bool> {
        let is_damaged = self.is_damaged(name, is_valid)?;
        if is_damaged {
            tracing::warn!("{} is empty or damaged: replacing it. Check this machine's disk", self.at(name).display());
            fs::remove_if_exists(&self.at(name))?;
        }
        Ok(is_damaged)
    }

    fn is_damaged(&self, name: &str, is_valid: fn(&str) -> bool) -> Result<bool> {
        match std::fs::read(self.at(name)) {
            Ok(bytes) => Ok(!str::from_utf8(&bytes).is_ok_and(is_valid)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", self.at(name).display())),
        }
    }
}

pub fn is_authority(pem: &str) -> bool {
    tls::certificates(pem).is_ok_and(|all| all.iter().any(|one| x509::certificate_info(one).is_some()))
}

/// After a power cut, some file systems fill a file with zeros.
fn is_text(text: &str) -> bool {
    !text.trim().is_empty() && !text.contains('\0')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_files_go_but_the_password_and_sound_keys_stay() {
        for damage in [&b""[..], b"\0\0\0\0", b"\xff\xfe"] {
            let dir = tempfile::tempdir().unwrap();
            let files = AgentFiles(dir.path().to_owned());
            let sound = files.key(PROXY).unwrap();
            let names = ["client-kubelet.key", JOINED, AUTHORITY, OFFLINE_KEY, PASSWORD];
            for name in names {
                std::fs::write(files.at(name), damage).unwrap();
            }

            files.repair().unwrap();
            assert_eq!(names.map(|name| files.at(name).exists()), [false, false, false, false, true]);
            assert!(files.has_damaged_password().unwrap());
            assert_eq!(files.key(PROXY).unwrap(), sound);
        }
    }
}
