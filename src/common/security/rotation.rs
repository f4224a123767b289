//! Replaces the certificate authorities of a cluster whose members restart one at a time.
//!
//! During a rotation the file of an authority contains the new certificate, a copy of it that the old authority signed,
//! and the old certificates. Members with the old file accept new certificates through the copy, and members with the
//! new file accept old ones. Finishing the rotation leaves only the new certificate.

use std::path::Path;

use super::ca::{self, Authority};
use super::pki::{self, AUTHORITIES, FORMER_HASHES, Pki, SEALING_KEY, SharedFiles};
use super::{SecurityError, bundle, der, join, keys, random_bytes, tls};
use skiff_base::fs;
use skiff_base::hex::hex;

/// The shared files for the next start. They are in one file, so that they change atomically.
const STAGED: &str = "staged.json";

/// Why the authorities cannot be replaced.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error("cannot replace {0}: {1}")]
    Unsuitable(&'static str, &'static str),
    #[error("this server does not use new CAs: run `skiff certificate rotate-ca`, then restart it")]
    NotBegun,
    #[error(
        "the previous rotation is not finished: run `skiff certificate rotate-ca --finish` and restart the servers"
    )]
    Unfinished,
    #[error("its current {0} would no longer be trusted: restart it first")]
    Untrusted(&'static str),
}

/// Replaces the authorities that are in `given` or, if it is empty, all by generated ones.
pub fn begin(current: &SharedFiles, given: &SharedFiles, now_secs: i64) -> Result<SharedFiles, RotationError> {
    if finish(current).is_ok() {
        // The same files again, for servers that have missed them.
        return if given.is_empty() { Ok(current.clone()) } else { Err(RotationError::Unfinished) };
    }
    let given = if given.is_empty() { &generate(now_secs)? } else { given };
    let mut next = successor(current)?;
    for name in AUTHORITIES {
        let (certificate, key) = (format!("{name}.crt"), format!("{name}.key"));
        if given.contains_key(&certificate) || given.contains_key(&key) {
            next.insert(certificate, transition(name, &authority(current, name)?, &authority(given, name)?, now_secs)?);
            next.insert(key.clone(), file(given, &key)?.to_owned());
        }
    }
    Ok(next)
}

/// Removes the old authorities.
pub fn finish(current: &SharedFiles) -> Result<SharedFiles, RotationError> {
    let (mut next, mut is_begun) = (successor(current)?, false);
    for name in AUTHORITIES.map(|name| format!("{name}.crt")) {
        let all = tls::certificates(file(current, &name)?)?;
        if let Some(cross_signed) = (1..all.len()).find(|at| has_same_key(&all[0], &all[*at])) {
            next.insert(name, all[..cross_signed].iter().map(|certificate| der::pem(certificate)).collect());
            is_begun = true;
        }
    }
    if is_begun { Ok(next) } else { Err(RotationError::NotBegun) }
}

/// Checks that servers with the files `next` would start, and would accept the running server `pki`.
pub fn check(pki: &Pki, next: &SharedFiles) -> Result<(), RotationError> {
    for (name, running) in pki.authorities() {
        if !authority(next, name)?.anchors().iter().any(|anchor| has_same_key(anchor, running.der())) {
            return Err(RotationError::Untrusted(name));
        }
    }
    Ok(pki::check_separate(&authority(next, "client-ca")?, &authority(next, "request-header-ca")?)?)
}

/// Saves the files for the next start.
pub fn stage(pki: &Pki, next: &SharedFiles) -> Result<(), SecurityError> {
    if *next == pki.shared()? {
        return unstage(pki.folder());
    }
    stage_in(pki.folder(), next)
}

/// Removes the files that are saved for the next start.
pub fn unstage(folder: &Path) -> Result<(), SecurityError> {
    Ok(fs::remove_if_exists(&folder.join(STAGED))?)
}

/// Saves the files for the next start of the server whose certificates are in `folder`.
pub fn stage_in(folder: &Path, next: &SharedFiles) -> Result<(), SecurityError> {
    let json = serde_json::to_vec(next).map_err(|error| SecurityError::damaged(STAGED, error))?;
    Ok(fs::write_atomic(&folder.join(STAGED), &json, 0o600)?)
}

/// The files that are saved for the next start.
pub fn staged(folder: &Path) -> Result<Option<SharedFiles>, SecurityError> {
    let path = folder.join(STAGED);
    let files = fs::read_if_exists(&path)?.map(|json| serde_json::from_str(&json));
    files.transpose().map_err(|error| SecurityError::damaged(path.display().to_string(), error))
}

/// Installs the staged files. After a crash the next start repeats it.
pub(super) fn apply_staged(folder: &Path) -> Result<(), SecurityError> {
    let Some(files) = staged(folder)? else { return Ok(()) };
    match Pki::adopt(folder, &files) {
        // The other servers accept the current CAs as long as this one has not been restarted with the new ones.
        Err(error) if fs::is_disk_full(&error) => {
            tracing::warn!("disk full: the rotated certificate authorities are installed at the next start");
            return Ok(());
        }
        adopted => adopted?,
    }
    tracing::info!("installed the rotated certificate authorities");
    unstage(folder)
}

/// The certificate file with which `new` replaces `old`.
fn transition(name: &'static str, old: &Authority, new: &Authority, now_secs: i64) -> Result<String, RotationError> {
    let unsuitable = |why| Err(RotationError::Unsuitable(name, why));
    let chain = tls::certificates(old.pem())?;
    let chain: Vec<_> = chain.iter().filter_map(|der| bundle::parse(der)).collect();
    let (Some(before), Some(after)) = (chain.first(), bundle::parse(new.der())) else {
        return unsuitable("invalid certificate");
    };
    if !(after.validity().not_before.timestamp()..new.ends_secs()).contains(&now_secs) {
        return unsuitable("the new certificate has expired or is not yet valid");
    }
    let is_limited = chain.iter().zip(0..).any(|(certificate, depth)| {
        matches!(certificate.basic_constraints(), Ok(Some(it)) if it.value.path_len_constraint.is_some_and(|max| max <= depth))
    });
    match (has_same_key(old.der(), new.der()), before.subject().as_raw() == after.subject().as_raw()) {
        (true, true) => Ok(new.pem().to_owned()),
        (true, false) | (false, true) => unsuitable("key and subject must either both change or both stay"),
        _ if is_limited => {
            unsuitable("its path length constraint forbids signing the new CA; renew it with the same key")
        }
        _ if after.issuer().as_raw() == before.subject().as_raw() => {
            unsuitable("it must not be the parent of the new CA")
        }
        _ => Ok(format!("{}\n{}{}", new.pem().trim_end(), old.cross_sign(new)?, old.pem())),
    }
}

/// The current files, and what join tokens need after the server CA has changed.
fn successor(current: &SharedFiles) -> Result<SharedFiles, SecurityError> {
    let mut next = current.clone();
    next.entry(SEALING_KEY.into()).or_insert(file(current, "server-ca.key")?.to_owned());
    let former = next.entry(FORMER_HASHES.into()).or_default();
    // The other CAs show that a rotation has happened, also if it has left the server CA as it was.
    for name in AUTHORITIES {
        *former = join::with_former(former, file(current, &format!("{name}.crt"))?);
    }
    Ok(next)
}

fn generate(now_secs: i64) -> Result<SharedFiles, SecurityError> {
    let mut files = SharedFiles::new();
    for name in AUTHORITIES {
        let key = ca::new_key()?;
        let pair = keys::private_key(&key).map_err(|why| SecurityError::damaged(name, why))?;
        let subject = format!("skiff-{name}@{now_secs}-{}", hex(&random_bytes::<4>()));
        let certificate = ca::self_signed(&subject, &pair, now_secs)
            .map_err(|source| SecurityError::Make { what: subject, source })?;
        files.extend([(format!("{name}.crt"), certificate), (format!("{name}.key"), key)]);
    }
    Ok(files)
}

fn authority(files: &SharedFiles, name: &str) -> Result<Authority, SecurityError> {
    Authority::from_pem(file(files, &format!("{name}.crt"))?, file(files, &format!("{name}.key"))?)
        .map_err(|why| SecurityError::damaged(name, why))
}

fn file<'a>(files: &'a SharedFiles, name: &str) -> Result<&'a str, SecurityError> {
    files.get(name).map(String::as_str).ok_or_else(|| SecurityError::damaged(name, "the file is missing"))
}

fn has_same_key(one: &[u8], other: &[u8]) -> bool {
    bundle::parse(one)
        .zip(bundle::parse(other))
        .is_some_and(|(one, other)| one.public_key().raw == other.public_key().raw)
}
