//! Replaces the certificate authorities of a cluster whose members restart one at a time.
//!
//! During a rotation the file of an authority contains the new certificate, a copy of it that the old authority signed,
//! and the old certificates. Members with the old file accept new certificates through the copy, and members with the
//! new file accept old ones. Finishing the rotation leaves only the new certificate.
//!
//! The key of service accounts, and the key that encrypts the join tokens, are replaced along with the authorities.

use std::path::Path;

use rustls_pki_types::CertificateDer;

use super::ca::{self, Authority};
use super::pki::{self, AUTHORITIES, FORMER_HASHES, FORMER_SEALING_KEYS, Pki, SEALING_KEY, SERVICE_KEY, SharedFiles};
use super::tokens::TokenKey;
use super::{SecurityError, bundle, der, join, keys, random_bytes, tls};
use skiff_base::fs;
use skiff_base::hex::hex;

/// The shared files for the next start. They are in one file, so that they change atomically.
const STAGED: &str = "staged.json";
/// This line divides the key file of service accounts during a rotation. Readers of PEM skip it.
const OLD_SERVICE_KEYS: &str = "# The following keys verify tokens until the rotation of the CAs is finished.\n";
/// A stored token that is older than so many rotations is forgotten. Each server still has it in a file.
const FORMER_SEALING_KEYS_MAX: usize = 16;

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

    // A rotation that only extends the validity is never finished, so nothing would remove the old key.
    if finish(&next).is_ok() {
        let new = given.get(SERVICE_KEY).cloned().map_or_else(ca::new_key, Ok)?;
        TokenKey::from_pem(&new).map_err(|why| SecurityError::damaged(SERVICE_KEY, why))?;
        let old = file(current, SERVICE_KEY)?;
        next.insert(SERVICE_KEY.into(), format!("{}\n{OLD_SERVICE_KEYS}{old}", new.trim_end()));
    } else if given.contains_key(SERVICE_KEY) {
        return Err(RotationError::Unsuitable(SERVICE_KEY, "it changes only together with the key of a CA"));
    }
    Ok(next)
}

/// Removes the old authorities and the old keys of service accounts.
pub fn finish(current: &SharedFiles) -> Result<SharedFiles, RotationError> {
    let (mut next, mut is_begun) = (successor(current)?, false);
    for name in AUTHORITIES.map(|name| format!("{name}.crt")) {
        let all = tls::certificates(file(current, &name)?)?;
        if let Some(cross_signed) = cross_signed_at(&all) {
            next.insert(name, all[..cross_signed].iter().map(|certificate| der::pem(certificate)).collect());
            is_begun = true;
        }
    }
    if !is_begun {
        return Err(RotationError::NotBegun);
    }

    if let Some((new, _)) = file(current, SERVICE_KEY)?.split_once(OLD_SERVICE_KEYS) {
        next.insert(SERVICE_KEY.into(), new.to_owned());
    }
    replace_sealing_key(&mut next)?;
    Ok(next)
}

/// Whether the running server `pki` still trusts authorities that were replaced.
pub fn is_unfinished(pki: &Pki) -> bool {
    let has_old = |pem: &str| tls::certificates(pem).is_ok_and(|all| cross_signed_at(&all).is_some());
    pki.authorities().iter().any(|(_, authority)| has_old(authority.pem()))
}

/// Identifies the authorities with which `pki` signs. Finishing a rotation does not change it.
pub fn fingerprint(pki: &Pki) -> String {
    join::hash(&pki.authorities().map(|(_, authority)| der::pem(authority.der())).concat())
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
    accept_tokens_of(pki, next)?;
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

/// Makes `pki` accept the tokens that `next` signs.
///
/// Pods get their tokens from one server and show them to another, which may not have restarted yet.
pub(super) fn accept_tokens_of(pki: &Pki, next: &SharedFiles) -> Result<(), SecurityError> {
    pki.token_key.accept_next(file(next, SERVICE_KEY)?).map_err(|why| SecurityError::damaged(SERVICE_KEY, why))
}

pub(super) fn former_sealing_keys(files: &SharedFiles) -> Result<Vec<String>, SecurityError> {
    let Some(json) = files.get(FORMER_SEALING_KEYS) else { return Ok(Vec::new()) };
    // The parser's message may contain secrets.
    serde_json::from_str(json).map_err(|_| SecurityError::damaged(FORMER_SEALING_KEYS, "expected a list in JSON"))
}

/// Makes the key of the new server CA encrypt the join tokens. All servers have that key only when a rotation finishes.
fn replace_sealing_key(files: &mut SharedFiles) -> Result<(), SecurityError> {
    let new = file(files, "server-ca.key")?.to_owned();
    let Some(old) = files.insert(SEALING_KEY.into(), new.clone()).filter(|old| *old != new) else { return Ok(()) };

    let mut former = former_sealing_keys(files)?;
    former.insert(0, old);
    former.truncate(FORMER_SEALING_KEYS_MAX);
    files.insert(FORMER_SEALING_KEYS.into(), serde_json::Value::from(former).to_string());
    Ok(())
}

/// Finds the position of the copy of the first certificate that the old authority has signed.
fn cross_signed_at(all: &[CertificateDer<'_>]) -> Option<usize> {
    (1..all.len()).find(|at| has_same_key(&all[0], &all[*at]))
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

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn start(folder: &Path) -> Pki {
        Pki::open(folder, Vec::new(), NOW).unwrap()
    }

    /// Returns a server before, during and after a rotation. The first two have staged their next step.
    fn rotated(folder: &Path) -> [Pki; 3] {
        let before = start(folder);
        stage(&before, &begin(&before.shared().unwrap(), &SharedFiles::new(), NOW).unwrap()).unwrap();
        let during = start(folder);
        stage(&during, &finish(&during.shared().unwrap()).unwrap()).unwrap();
        [before, during, start(folder)]
    }

    #[test]
    fn only_the_finish_ends_the_tokens_of_service_accounts() {
        let folder = tempfile::tempdir().unwrap();
        let servers = rotated(folder.path());
        let accepted_by = |signer: &Pki| {
            let token = signer.token_key.sign(&serde_json::json!({})).unwrap();
            servers.each_ref().map(|server| server.token_key.read::<serde_json::Value>(&token).is_ok())
        };

        assert_eq!(accepted_by(&servers[0]), [true, true, false]);
        assert_eq!(accepted_by(&servers[1]), [true; 3]);
        assert_eq!(servers.each_ref().map(is_unfinished), [false, true, false]);
        let [before, during, after] = servers.each_ref().map(fingerprint);
        assert!(before != during && during == after);
    }

    #[test]
    fn each_step_decrypts_the_join_tokens_of_its_neighbours_and_the_last_has_a_new_key() {
        let folder = tempfile::tempdir().unwrap();
        let before = start(folder.path());
        let old = before.sealing_keys().unwrap();
        stage(&before, &begin(&before.shared().unwrap(), &SharedFiles::new(), NOW).unwrap()).unwrap();

        let server = start(folder.path());
        let during = server.sealing_keys().unwrap();
        stage(&server, &finish(&server.shared().unwrap()).unwrap()).unwrap();
        let after = start(folder.path()).sealing_keys().unwrap();

        assert_eq!(during[0], old[0]);
        assert!(!old.contains(&after[0]) && during.contains(&after[0]));
        assert!(rotated(folder.path())[2].sealing_keys().unwrap().contains(&old[0]));
    }

    #[test]
    fn a_given_key_of_service_accounts_needs_a_new_ca() {
        let folder = tempfile::tempdir().unwrap();
        let current = start(folder.path()).shared().unwrap();
        let key = ca::new_key().unwrap();
        let mut given = SharedFiles::from([(SERVICE_KEY.into(), key.clone())]);
        assert!(matches!(begin(&current, &given, NOW), Err(RotationError::Unsuitable(SERVICE_KEY, _))));

        given.extend(generate(NOW).unwrap());
        assert_eq!(finish(&begin(&current, &given, NOW).unwrap()).unwrap()[SERVICE_KEY], key);
    }
}
