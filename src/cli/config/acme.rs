//! Flags for the certificates of Ingresses and Gateways.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::shared::Content;
use skiff_acme::{AccountBinding, AcmeSettings, DnsProvider, Settings};
use skiff_object::names::is_dns1123_subdomain;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

#[derive(Debug, Args)]
#[command(next_help_heading = "Automatic certificates")]
pub struct AcmeFlags {
    /// Contact of the ACME account. Turns ACME on, and accepts the terms of the CA
    #[arg(long, value_name = "ADDRESS", env = "SKIFF_ACME_EMAIL")]
    acme_email: Option<String>,
    /// Directory of the ACME server [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL", env = "SKIFF_ACME_DIRECTORY")]
    acme_directory: Option<String>,
    /// CA certificates that verify the ACME server [default: those of the system]
    #[arg(long, value_name = "FILE", env = "SKIFF_ACME_CA_FILE")]
    acme_ca_file: Option<Content>,
    /// Key ID of an external account binding
    #[arg(long, value_name = "ID", env = "SKIFF_ACME_EAB_KEY_ID")]
    acme_eab_key_id: Option<String>,
    /// File that contains the HMAC key of that binding in base64
    #[arg(long, value_name = "FILE", env = "SKIFF_ACME_EAB_KEY_FILE")]
    acme_eab_key_file: Option<Content>,
    /// Domains in which ACME certificates are allowed [default: all]
    #[arg(long, value_name = "DOMAIN", env = "SKIFF_ACME_DOMAINS", value_delimiter = ',', value_parser = domain)]
    acme_domains: Vec<String>,
    /// Maximum new ACME certificates in a week, of which a namespace may have half
    #[arg(long, value_name = "COUNT", env = "SKIFF_ACME_WEEKLY_LIMIT", default_value_t = 40,
        value_parser = clap::value_parser!(u16).range(2..=1000))]
    acme_weekly_limit: u16,
    /// DNS server that takes RFC 2136 updates for DNS-01
    #[arg(long, value_name = "HOST:PORT", env = "SKIFF_ACME_DNS_SERVER")]
    acme_dns_server: Option<String>,
    /// Zone of those updates [default: ask the server]
    #[arg(long, value_name = "ZONE", env = "SKIFF_ACME_DNS_ZONE")]
    acme_dns_zone: Option<String>,
    /// Name of the TSIG key that signs them
    #[arg(long, value_name = "NAME", env = "SKIFF_ACME_DNS_TSIG_NAME")]
    acme_dns_tsig_name: Option<String>,
    /// Algorithm of the TSIG key
    #[arg(long, value_name = "NAME", env = "SKIFF_ACME_DNS_TSIG_ALGORITHM", default_value = "hmac-sha256")]
    acme_dns_tsig_algorithm: String,
    /// File that contains the TSIG secret in base64
    #[arg(long, value_name = "FILE", env = "SKIFF_ACME_DNS_TSIG_SECRET_FILE")]
    acme_dns_tsig_secret_file: Option<Content>,
    /// Program that adds and removes the TXT records of DNS-01
    #[arg(long, value_name = "FILE", env = "SKIFF_ACME_DNS_HOOK")]
    acme_dns_hook: Option<PathBuf>,
    /// Domains whose certificates come from a local CA, such as home.arpa
    #[arg(long, value_name = "DOMAIN", env = "SKIFF_LOCAL_CA_DOMAINS", value_delimiter = ',', value_parser = domain)]
    local_ca_domains: Vec<String>,
}

impl AcmeFlags {
    /// `None` if there is neither an account nor a local CA.
    pub fn read(self) -> Result<Option<Settings>> {
        let acme = self.account()?;
        let is_on = acme.is_some() || !self.local_ca_domains.is_empty();
        Ok(is_on.then_some(Settings { acme, local_domains: self.local_ca_domains }))
    }

    fn account(&self) -> Result<Option<AcmeSettings>> {
        let dns = self.dns()?;
        let Some(email) = self.acme_email.as_ref().filter(|email| !email.is_empty()) else {
            let has_server = self.acme_directory.is_some() || self.acme_ca_file.is_some();
            let has_binding = self.acme_eab_key_id.is_some() || self.acme_eab_key_file.is_some();
            let is_meant = has_server || has_binding || dns.is_some() || !self.acme_domains.is_empty();
            ensure!(!is_meant, "ACME needs an account: set --acme-email");
            return Ok(None);
        };
        ensure!(email.contains('@') && !email.contains([' ', ',']), "--acme-email {email}: expected one mail address");

        let directory = self.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT);
        let is_https = directory.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https"));
        ensure!(is_https, "--acme-directory {directory}: expected an https URL");

        let ca_pem = self.acme_ca_file.as_ref().map(|file| file.read("--acme-ca-file")).transpose()?;
        if let Some(pem) = &ca_pem {
            let has_certificate = skiff_security::tls::certificates(pem).is_ok_and(|all| !all.is_empty());
            ensure!(has_certificate, "--acme-ca-file: expected certificates in PEM format");
        }

        let binding = match (&self.acme_eab_key_id, &self.acme_eab_key_file) {
            (None, None) => None,
            (Some(id), Some(file)) => {
                let key = file.read("--acme-eab-key-file")?;
                Some(AccountBinding::new(id, &key).context("--acme-eab-key-file: expected a key in base64")?)
            }
            _ => bail!("--acme-eab-key-id and --acme-eab-key-file require each other"),
        };

        Ok(Some(AcmeSettings {
            email: email.clone(),
            directory: directory.to_owned(),
            ca_pem,
            binding,
            domains: self.acme_domains.clone(),
            weekly_limit: self.acme_weekly_limit,
            dns,
        }))
    }

    fn dns(&self) -> Result<Option<DnsProvider>> {
        let has_key = self.acme_dns_tsig_name.is_some() || self.acme_dns_tsig_secret_file.is_some();
        if self.acme_dns_server.is_none() && (has_key || self.acme_dns_zone.is_some()) {
            bail!("--acme-dns-zone and the TSIG key require --acme-dns-server");
        }

        match (&self.acme_dns_server, &self.acme_dns_hook) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => bail!("--acme-dns-server and --acme-dns-hook exclude each other"),
            (None, Some(program)) => {
                ensure!(program.is_absolute(), "--acme-dns-hook {}: expected an absolute path", program.display());
                Ok(Some(DnsProvider::Hook(program.clone())))
            }
            (Some(server), None) => {
                let (Some(name), Some(file)) = (&self.acme_dns_tsig_name, &self.acme_dns_tsig_secret_file) else {
                    bail!("--acme-dns-server requires --acme-dns-tsig-name and --acme-dns-tsig-secret-file");
                };
                let secret = file.read("--acme-dns-tsig-secret-file")?;
                let zone = self.acme_dns_zone.as_deref();
                let provider = DnsProvider::rfc2136(server, zone, name, &self.acme_dns_tsig_algorithm, secret.trim());
                Ok(Some(provider.context("cannot use --acme-dns-server")?))
            }
        }
    }
}

fn domain(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_matches('.').to_ascii_lowercase();
    if is_dns1123_subdomain(&name).is_empty() {
        return Ok(name);
    }
    Err("expected a domain such as example.com, which includes its subdomains")
}

#[cfg(test)]
mod tests {
    use crate::tests::server_of;

    #[test]
    fn one_setting_turns_certificates_on() {
        assert!(server_of("--disable traefik").unwrap().shared.certificates.is_none());

        let settings = server_of("--acme-email=admin@example.com").unwrap().shared.certificates.clone().unwrap();
        assert_eq!(settings.acme.as_ref().unwrap().directory, super::LETS_ENCRYPT);

        let settings = server_of("--local-ca-domains=Home.Arpa.,lan").unwrap().shared.certificates.clone().unwrap();
        assert!(settings.acme.is_none());
        assert_eq!(settings.local_domains, ["home.arpa", "lan"]);
    }

    #[test]
    fn mistakes_are_refused_with_what_is_expected() {
        for (args, expected) in [
            ("--acme-domains=example.com", "--acme-email"),
            ("--acme-email=a@example.com --acme-directory=http://ca.example/dir", "https"),
            ("--acme-email=a@example.com --acme-eab-key-id=1", "--acme-eab-key-file"),
            ("--acme-email=a@example.com --acme-dns-server=ns.example", "--acme-dns-tsig-name"),
            ("--acme-email=a@example.com --acme-dns-tsig-name=key", "--acme-dns-server"),
            ("--acme-eab-key-id=1", "--acme-email"),
            ("--acme-email=a@example.com --disable traefik", "--disable"),
        ] {
            assert!(server_of(args).unwrap_err().to_string().contains(expected), "{args}");
        }
    }
}
