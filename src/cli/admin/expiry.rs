//! Tells an administrator in time that the certificate of a copied kubeconfig ends. No server can renew such a copy.

use std::sync::Once;

use skiff_base::clock::SystemClock;
use skiff_object::Timestamp;
use skiff_security::kubeconfig::Kubeconfig;
use skiff_security::{tls, x509};

/// Servers renew their own kubeconfigs earlier than this.
const NOTICE_SECS: i64 = 60 * 24 * 60 * 60;

/// When the administrator's certificate in `pem` ends. The certificates of other users may be meant to be short-lived.
pub fn end_of(pem: &str) -> Option<Timestamp> {
    let info = x509::certificate_info(tls::certificates(pem).ok()?.first()?)?;
    (info.common_name == crate::USER).then(|| Timestamp::from_secs(info.not_after_secs))
}

pub(crate) fn warn_once(kubeconfig: &Kubeconfig) {
    static WARNING: Once = Once::new();
    let Some(end) = kubeconfig.identity.as_ref().and_then(|identity| end_of(&identity.certificate)) else { return };

    let now = Timestamp::from_nanos(SystemClock::shared().wall_nanos());
    let text = match end.as_secs() - now.as_secs() {
        ..0 => format!("expired at {end}: get a new one with `skiff kubeconfig` on a server"),
        0..NOTICE_SECS => format!("expires at {end}: `skiff kubeconfig` prints a new one"),
        _ => return,
    };
    WARNING.call_once(|| eprintln!("warning: the kubeconfig for {} {text}", kubeconfig.server));
}
