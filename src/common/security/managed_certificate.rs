//! A certificate of this server, which is kept in two files and renewed while it is in use.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::ca::{Authority, Subject};
use super::dynamic_certificate::DynamicCertificate;
use super::{Identity, SecurityError};

/// One certificate: its files, its subject, and the connections that use it.
pub struct ManagedCertificate {
    name: &'static str,
    folder: PathBuf,
    authority: Arc<Authority>,
    subject: ArcSwap<Subject>,
    current: Arc<DynamicCertificate>,
}

impl ManagedCertificate {
    /// Reads `NAME.crt` and `NAME.key` from `folder`. They are replaced if they are missing, due for renewal, or for
    /// another subject. On a full disk the new certificate is only in memory, until the next renewal.
    pub fn open(
        authority: &Arc<Authority>,
        folder: &Path,
        name: &'static str,
        subject: Subject,
        now_secs: i64,
    ) -> Result<Self, SecurityError> {
        let identity = match ensure(authority, folder, name, &subject, now_secs) {
            Err(error) if skiff_base::fs::is_disk_full(&error) => {
                tracing::warn!(name, "disk full: using a new certificate without saving it");
                authority.issue(&subject, now_secs)?
            }
            identity => identity?,
        };
        let current = DynamicCertificate::new(identity)?;
        let subject = ArcSwap::from_pointee(subject);
        Ok(Self { name, folder: folder.to_owned(), authority: authority.clone(), subject, current })
    }

    /// Changes the host names and addresses. The certificate is due if it has others.
    pub fn set_sans(&self, sans: Vec<String>) {
        self.subject.store(Arc::new(Subject { sans, ..Subject::clone(&self.subject.load()) }));
    }

    /// Renews the certificate if it is due. Returns whether it was. Writes nothing otherwise.
    pub fn renew_if_due(&self, now_secs: i64) -> Result<bool, SecurityError> {
        let looked = self.renewed(now_secs);
        if looked.is_err() {
            self.current.count_failure();
        }
        looked
    }

    /// Replaces the certificate and its key, whether it is due or not.
    pub fn rotate(&self, now_secs: i64) -> Result<(), SecurityError> {
        let path = self.path();
        self.current.replace(self.authority.issue_to(
            &path,
            &path.with_extension("key"),
            &self.subject.load(),
            now_secs,
        )?)
    }

    fn renewed(&self, now_secs: i64) -> Result<bool, SecurityError> {
        let identity = ensure(&self.authority, &self.folder, self.name, &self.subject.load(), now_secs)?;
        if identity.certificate == self.current.identity().certificate {
            return Ok(false);
        }
        self.current.replace(identity).map(|()| true)
    }

    /// Replaces the certificate by one that expires soon.
    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used)]
    pub fn shorten(&self, life: std::time::Duration, now_secs: i64) {
        let Identity { key, .. } = self.current.identity();
        let request = super::ca::request(&key).unwrap();
        let certificate = self.authority.sign_request(&request, &self.subject.load(), life, now_secs).unwrap();
        std::fs::write(self.path(), &certificate).unwrap();
        self.current.replace(Identity { certificate, key }).unwrap();
    }

    /// Name of the files, without extension.
    pub fn name(&self) -> &'static str {
        self.name
    }

    pub fn path(&self) -> PathBuf {
        self.folder.join(format!("{}.crt", self.name))
    }

    pub fn current(&self) -> &Arc<DynamicCertificate> {
        &self.current
    }
}

fn ensure(
    authority: &Authority,
    folder: &Path,
    name: &str,
    subject: &Subject,
    now_secs: i64,
) -> Result<Identity, SecurityError> {
    let at = |end: &str| folder.join(format!("{name}.{end}"));
    authority.ensure(&at("crt"), &at("key"), subject, now_secs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    const NOW: i64 = 1_800_000_000;
    const DAY: i64 = 24 * 3600;

    struct TestCertificates {
        folder: tempfile::TempDir,
        authority: Arc<Authority>,
    }

    fn fixture() -> TestCertificates {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let authority = Arc::new(Authority::open(&at("ca.crt"), &at("ca.key"), "test-ca", NOW).unwrap());
        TestCertificates { folder, authority }
    }

    impl TestCertificates {
        fn open(&self, now: i64) -> ManagedCertificate {
            let subject = Subject::server("web", vec!["web".into()]);
            ManagedCertificate::open(&self.authority, self.folder.path(), "web", subject, now).unwrap()
        }

        /// Inodes of both files, which change when they are replaced.
        fn files(&self) -> Vec<u64> {
            ["web.crt", "web.key"].map(|name| std::fs::metadata(self.folder.path().join(name)).unwrap().ino()).into()
        }
    }

    #[test]
    fn renewal_is_due_after_two_thirds_of_the_lifetime() {
        let fixture = fixture();
        let certificate = fixture.open(NOW);
        let mut renewed = Vec::new();
        for day in 0..=730 {
            let before = fixture.files();
            let now = NOW + day * DAY;
            if certificate.renew_if_due(now).unwrap() {
                renewed.push(day);
            }
            assert_eq!(fixture.files() != before, renewed.last() == Some(&day), "it is written when it is renewed");
            assert!(certificate.current().ends_secs() - now > 121 * DAY, "less than a third is left on day {day}");
        }
        assert_eq!(renewed, [244, 488]);
        for name in ["web.crt", "web.key"] {
            let mode = std::fs::metadata(fixture.folder.path().join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        assert_eq!(std::fs::read_dir(fixture.folder.path()).unwrap().count(), 4, "no temporary files are left");
    }

    #[test]
    fn clock_jumps_cause_one_renewal() {
        let fixture = fixture();
        let subject = Subject::client("ann", "");
        let certificate =
            ManagedCertificate::open(&fixture.authority, fixture.folder.path(), "ann", subject, NOW).unwrap();
        let looks = [(-40 * 365, false), (0, false), (3 * 365, true), (0, false), (-365, false), (3 * 365, false)];
        for (days, is_renewed) in looks {
            assert_eq!(certificate.renew_if_due(NOW + days * DAY).unwrap(), is_renewed, "at {days} days");
        }
        assert_eq!(certificate.current().failures(), 0);
    }

    /// Server certificates are valid for 825 days at most, so one issued by a clock that was years ahead begins too
    /// late.
    #[test]
    fn certificates_from_the_future_are_reissued() {
        let fixture = fixture();
        let certificate = fixture.open(NOW + 3 * 365 * DAY);
        assert!(certificate.renew_if_due(NOW).unwrap());
        assert!(!certificate.renew_if_due(NOW + 200 * DAY).unwrap());
    }

    /// Certificates are valid from the creation of the authority on, so their total validity does not matter for
    /// renewal.
    #[test]
    fn certificates_of_an_expiring_ca_are_not_renewed_repeatedly() {
        let fixture = fixture();
        let certificate = fixture.open(NOW + 6 * 365 * DAY);
        assert!(!certificate.renew_if_due(NOW + 6 * 365 * DAY + 200 * DAY).unwrap());
    }

    #[test]
    fn failed_writes_keep_the_old_certificate() {
        let fixture = fixture();
        let certificate = fixture.open(NOW);
        let old = certificate.current().identity().certificate;
        std::fs::remove_file(certificate.path()).unwrap();
        std::fs::create_dir(certificate.path()).unwrap(); // can neither be read nor replaced, even by root
        for failures in 1..=2 {
            assert!(certificate.renew_if_due(NOW + 300 * DAY).is_err());
            assert_eq!(certificate.current().failures(), failures);
            assert_eq!(certificate.current().identity().certificate, old);
        }
        std::fs::remove_dir(certificate.path()).unwrap();
        assert!(certificate.renew_if_due(NOW + 300 * DAY).unwrap());
    }
}
