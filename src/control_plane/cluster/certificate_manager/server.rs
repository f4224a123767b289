//! Renewal of a server's certificates and of the administrator's kubeconfig.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{CertificateSet, Problem};
use crate::cluster::PeerClient;
use crate::kubeconfig::Kubeconfig;
use skiff_base::error::ErrorChain;
use skiff_base::health::Fault;
use skiff_base::service::Scope;
use skiff_object::{Status, Timestamp};
use skiff_security::pki::Pki;

const DAY_SECS: i64 = 24 * 3_600;
/// Expiring certificate authorities are reported this long ahead, once a week.
const WARN_BEFORE_SECS: i64 = 365 * DAY_SECS;
const WARN_EVERY_LOOKS: u64 = 7 * 24;

static KUBECONFIG_STALE: Fault = Fault::warning(
    "KubeconfigNotRenewed",
    "the administrator's kubeconfig cannot be renewed, and will expire",
    "Make the file of `--write-kubeconfig` writable, and run `skiff certificate rotate`.",
);

#[derive(Clone)]
pub struct ServerCertificates {
    pki: Arc<Pki>,
    peer_client: PeerClient,
    kubeconfig: Option<Kubeconfig>,
    /// Expiry of the certificate in the kubeconfig.
    written: Arc<AtomicI64>,
    looks: Arc<AtomicU64>,
    /// Held while files are written.
    writing: Arc<Mutex<()>>,
}

impl ServerCertificates {
    /// `kubeconfig` contains the current certificate of the administrator.
    pub fn new(pki: Arc<Pki>, peer_client: PeerClient, kubeconfig: Option<Kubeconfig>) -> Self {
        let written = Arc::new(AtomicI64::new(pki.admin.current().ends_secs()));
        Self { pki, peer_client, kubeconfig, written, looks: Arc::default(), writing: Arc::default() }
    }

    /// Replaces the named certificates, or all of them, and returns their names. Blocking.
    pub fn rotate(&self, names: &[String], now_secs: i64) -> Result<Vec<&'static str>, Status> {
        let mut chosen: Vec<&str> = self.pki.certificates().map(|certificate| certificate.name()).collect();
        if let Some(unknown) = names.iter().find(|name| !chosen.iter().any(|known| name.eq_ignore_ascii_case(known))) {
            return Err(Status::bad_request(format!(
                "cannot rotate {unknown:?}: expected one of {}",
                chosen.join(", ")
            )));
        }
        chosen.retain(|known| names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(known)));
        let _writing = self.writing.lock();
        let rotated =
            self.pki.certificates().filter(|it| chosen.contains(&it.name())).try_for_each(|it| it.rotate(now_secs));
        self.peer_client.reconnect();
        rotated.map_err(|error| Status::internal(ErrorChain(&error)))?;
        if let Some(kubeconfig) = &self.kubeconfig {
            self.write(kubeconfig).map_err(Status::internal)?;
        }
        Ok(chosen)
    }

    fn write(&self, kubeconfig: &Kubeconfig) -> Result<(), String> {
        let ends_secs = self.pki.admin.current().ends_secs();
        let written = kubeconfig.write(&self.pki).map_err(|error| format!("{error:#}"));
        // Only a certificate that has changed is written again later.
        let is_stale = self.written.load(Ordering::Relaxed) != ends_secs;
        KUBECONFIG_STALE.set("", written.as_ref().err().filter(|_| is_stale).map(String::as_str));
        written.inspect(|()| self.written.store(ends_secs, Ordering::Relaxed))
    }

    /// Blocking: reads and writes files.
    fn renew(&self, now_secs: i64) -> Vec<Problem> {
        let _writing = self.writing.lock();
        let mut problems = Vec::new();
        let mut is_renewed = false;
        for certificate in self.pki.certificates() {
            match certificate.renew_if_due(now_secs) {
                Ok(renewed) => is_renewed |= renewed,
                Err(error) => {
                    let ends_secs = certificate.current().ends_secs();
                    let (path, ends) = (certificate.path(), Timestamp::from_secs(ends_secs));
                    let message = format!(
                        "cannot renew the certificate {}, which expires at {ends}: {}. Retrying; check that the directory is \
                        writable and its disk has free space",
                        path.display(),
                        ErrorChain(&error)
                    );
                    problems.push(Problem { reason: "CertificateNotRenewed", message, ends_secs: Some(ends_secs) });
                }
            }
        }
        if is_renewed {
            self.peer_client.reconnect();
        }
        problems.extend(self.write_kubeconfig());
        if self.looks.fetch_add(1, Ordering::Relaxed).is_multiple_of(WARN_EVERY_LOOKS) {
            problems.extend(self.old_authorities(now_secs));
        }
        problems
    }

    fn write_kubeconfig(&self) -> Option<Problem> {
        let ends_secs = self.pki.admin.current().ends_secs();
        let before = self.written.load(Ordering::Relaxed);
        let kubeconfig = self.kubeconfig.as_ref().filter(|_| before != ends_secs)?;
        match self.write(kubeconfig) {
            Ok(()) => {
                tracing::info!("wrote the renewed certificate of the administrator to the kubeconfig");
                None
            }
            Err(error) => {
                let ends = Timestamp::from_secs(before);
                let message = format!(
                    "cannot write the renewed certificate of the administrator to the kubeconfig, whose current one expires at \
                    {ends}: {error}. Retrying",
                );
                Some(Problem { reason: "KubeconfigNotRenewed", message, ends_secs: Some(before) })
            }
        }
    }

    fn old_authorities(&self, now_secs: i64) -> Vec<Problem> {
        let old = self.pki.authorities().into_iter().filter_map(|(name, authority)| {
            let ends_secs = authority.ends_secs();
            let left_secs = ends_secs.saturating_sub(now_secs);
            (left_secs < WARN_BEFORE_SECS).then(|| {
                let (ends, days) = (Timestamp::from_secs(ends_secs), left_secs.div_euclid(DAY_SECS));
                let message = format!(
                    "the certificate authority {name} expires at {ends}, in {days} days, with all certificates that it signed. \
                    Replace it before then with `skiff certificate rotate-ca` \
                    (docs/tasks/certificates.md)"
                );
                Problem { reason: "AuthorityEnds", message, ends_secs: None }
            })
        });
        old.collect()
    }
}

impl CertificateSet for ServerCertificates {
    fn renew_if_due(&self, now_secs: i64) -> BoxFuture<'static, Vec<Problem>> {
        let own = self.clone();
        Box::pin(Scope::blocking(move || own.renew(now_secs)))
    }
}
