//! Reads the certificates in the data directory. That works when skiff is stopped or certificates have expired.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::join;
use skiff_base::text;
use skiff_object::Timestamp;
use skiff_security::ca::RENEW_BEFORE;
use skiff_security::{tls, x509};

#[derive(Default, Serialize)]
pub struct Row {
    pub name: String,
    pub subject: String,
    pub issuer: String,
    sans: Vec<String>,
    /// In RFC 3339; empty if the certificate is unreadable.
    pub expires: String,
    fingerprint: String,
    pub status: Validity,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validity {
    Valid,
    /// Due for renewal.
    Expiring,
    Expired,
    NotYetValid,
    #[default]
    Unreadable,
}

/// The certificates of the server or agent in `data_dir`, by name.
pub fn read(data_dir: &Path, now: Timestamp) -> Result<Vec<Row>> {
    let folder = data_dir.join("server/tls");
    let mut files = read_folder(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    if files.is_empty() {
        files.extend(join::agent::certificates(data_dir)?.into_iter().map(|(name, pem)| (name.to_owned(), pem)));
    }
    Ok(files.into_iter().map(|(name, pem)| row(name, &pem, now.as_secs())).collect())
}

fn read_folder(folder: &Path) -> std::io::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".crt") {
            files.insert(name.to_owned(), text::read(&entry.path()).unwrap_or_default());
        }
    }
    Ok(files)
}

fn row(name: String, pem: &str, now_secs: i64) -> Row {
    let Some(info) = tls::certificates(pem).ok().and_then(|all| x509::certificate_info(all.first()?)) else {
        return Row { name, status: Validity::Unreadable, ..Row::default() };
    };
    let status = match info.not_after_secs - now_secs {
        ..0 => Validity::Expired,
        _ if now_secs < info.not_before_secs => Validity::NotYetValid,
        left_secs if left_secs <= RENEW_BEFORE.as_secs() as i64 => Validity::Expiring,
        _ => Validity::Valid,
    };
    let expires = Timestamp::from_secs(info.not_after_secs).to_string();
    Row {
        name,
        subject: info.common_name,
        issuer: info.issuer,
        sans: info.sans,
        expires,
        fingerprint: info.fingerprint,
        status,
    }
}
