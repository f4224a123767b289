//! Metrics of a server's certificates.

use skiff_base::metrics::Samples;
use skiff_security::pki::Pki;

pub fn render_metrics(pki: &Pki) -> String {
    let mut page = String::new();
    let name = "skiff_certificate_expiration_timestamp_seconds";
    let help = "Expiry of certificates and certificate authorities, in seconds since the Unix epoch.";
    let mut samples = Samples::new(&mut page, name, "gauge", help);
    for certificate in pki.certificates() {
        samples.add(&[("name", certificate.name())], certificate.current().ends_secs());
    }
    for (name, authority) in pki.authorities() {
        samples.add(&[("name", name)], authority.ends_secs());
    }
    let help = "Number of failed certificate renewals.";
    let mut samples = Samples::new(&mut page, "skiff_certificate_renewal_errors_total", "counter", help);
    for certificate in pki.certificates() {
        samples.add(&[("name", certificate.name())], certificate.current().failures());
    }
    page
}
