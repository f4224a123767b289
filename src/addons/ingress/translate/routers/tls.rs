//! The certificates of routers, TLSOptions and the default TLSStore.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::certificates::implied_tls;
use super::fields::{Field, Read};
use super::http::hosts_of;
use super::references::within;
use crate::ciphers::Excluded;
use crate::reservation::Certificate;
use crate::rule::Source;
use crate::traefik::state::how_to_agree;
use crate::traefik::{TLS_OPTION, TLS_STORE};
use crate::translate::ingress::Claims;
use crate::translate::limits::Limit;
use crate::translate::{Problem, Translator};
use crate::trust::{ClientValidation, TlsOptions};
use skiff_object::kind::SECRET;
use skiff_object::view::IngressTls;

/// The last four have no effect. The proxy issues no session tickets, and the others protect nothing.
const OPTION_FIELDS: [&str; 9] = [
    "clientAuth",
    "minVersion",
    "sniStrict",
    "cipherSuites",
    "curvePreferences",
    "alpnProtocols",
    "disableSessionTickets",
    "maxVersion",
    "preferServerCipherSuites",
];

/// IngressRoutes and IngressRouteTCPs have the same fields around their routes.
const SPEC_FIELDS: [&str; 4] = ["entryPoints", "ingressClassName", "routes", "tls"];

impl Translator<'_> {
    /// Reads what all routes of an object share, and returns its TLS options.
    ///
    /// Fails if its routes have to be closed. A missing certificate only causes a warning.
    pub(super) fn router_spec(
        &mut self,
        source: &Source,
        spec: &Field<'_>,
        claims: &mut Claims,
    ) -> Read<Option<Arc<TlsOptions>>> {
        spec.allow(&SPEC_FIELDS)?;
        let hosts: BTreeSet<String> = spec.at("routes").items()?.iter().flat_map(hosts_of).collect();
        self.usage.reserve(source, Limit::Routes, hosts.len())?;
        let tls = spec.at("tls");
        tls.allow(&["certResolver", "domains", "options", "passthrough", "secretName", "store"])?;

        let secret_name = tls.at("secretName").text()?.to_owned();
        if hosts.is_empty() {
            // The rule may have a pattern, so the certificate serves all its names.
            self.ingress_tls(source, true, &IngressTls { hosts: Vec::new(), secret_name }, claims);
        } else if !secret_name.is_empty() {
            match self.certificate(source.namespace(), &secret_name) {
                Ok(certificate) => self.hosts.offer(source.namespace(), &secret_name, &certificate),
                Err(problem) => self.warn(source, problem),
            }
        }
        // The user has not named this Secret, so it is no mistake that it is missing.
        if let Some(implied) = implied_tls(source, &self.routers.state)
            && self.certificate(source.namespace(), &implied.secret_name).is_ok()
        {
            self.ingress_tls(source, true, &implied, claims);
        }
        self.hosts.uncertified.extend(hosts.iter().map(|host| (host.clone(), source.clone())));

        let reference = tls.at("options");
        if matches!(reference.at("name").text()?, "" | "default") {
            return Ok(None);
        }
        let option = self.referenced(source, &TLS_OPTION, &reference)?;
        self.set_tls_options(source, &option, hosts.iter().map(String::as_str)).map(Some)
    }

    /// `name` is from the annotation of an Ingress. Returns `None` for the default options.
    pub fn named_tls_options<'h>(
        &mut self,
        source: &Source,
        name: &str,
        hosts: impl Iterator<Item = &'h str>,
    ) -> Read<Option<Arc<TlsOptions>>> {
        if !self.routers.state.has_served {
            return Err(Problem("NotServed", how_to_agree()));
        }
        if name == "default" {
            return Ok(None);
        }
        let option = self.named(source, &TLS_OPTION, name)?;
        self.set_tls_options(source, &option, hosts).map(Some)
    }

    /// The handshake knows only the server name, so the options apply to whole hosts.
    fn set_tls_options<'h>(
        &mut self,
        source: &Source,
        option: &Source,
        hosts: impl Iterator<Item = &'h str>,
    ) -> Read<Arc<TlsOptions>> {
        let options = self.tls_options(option)?;
        let is_guard = options.required_client().is_some();
        let mut hosts = hosts.peekable();
        if hosts.peek().is_none() && is_guard {
            return Err(Problem("InvalidField", format!("{option} needs a rule that lists its hosts")));
        }

        for host in hosts {
            if host.is_empty() && is_guard {
                return Err(Problem("InvalidField", format!("{option} needs a host in every rule")));
            }
            if !self.may_use_host(source, host, Certificate::Other) {
                continue;
            }
            match (self.owns_host(source, host), is_guard) {
                (true, _) => (),
                (false, false) => continue,
                (false, true) => {
                    return Err(Problem("Conflict", format!("{option} would apply to another namespace's {host}")));
                }
            }
            let known = self.out.table.tls_options.get_or_insert(host, || options.clone());
            if is_guard && known.required_client() != options.required_client() {
                return Err(Problem(
                    "Conflict",
                    format!("an older route has given {host} another TLSOption than {option}"),
                ));
            }
        }
        Ok(options)
    }

    fn tls_options(&mut self, option: &Source) -> Read<Arc<TlsOptions>> {
        if let Some(known) = self.routers.tls_options.get(option.object.key()) {
            return known.clone();
        }
        let options = self.read_tls_options(option).map(Arc::new).map_err(within(option));
        self.routers.tls_options.insert(option.object.key().clone(), options.clone());
        options
    }

    fn read_tls_options(&mut self, option: &Source) -> Read<TlsOptions> {
        let tree = option.object.tree();
        let spec = Field::spec(&tree);
        spec.allow(&OPTION_FIELDS)?;

        let client = spec.at("clientAuth");
        client.allow(&["clientAuthType", "secretNames"])?;
        let secrets = Vec::from_iter(client.at("secretNames").texts()?.into_iter().map(|name| (&SECRET, name)));
        let validation = match client.at("clientAuthType").text()? {
            // No middleware passes a certificate on, so an optional one would have no effect.
            "NoClientCert" | "RequestClientCert" | "VerifyClientCertIfGiven" => None,
            "" if secrets.is_empty() => None,
            "" | "RequireAndVerifyClientCert" => {
                Some(ClientValidation::new(self.named_authorities(option, &secrets)?, false))
            }
            _ => return Err(client.at("clientAuthType").unsupported()),
        };
        Ok(TlsOptions {
            validation,
            excluded: excluded_by(&spec)?,
            needs_known_name: spec.at("sniStrict").flag()?,
            is_closed: false,
        })
    }

    /// Has to precede all routes, which may name the default options.
    pub fn read_default_tls_options(&mut self) {
        let Some(option) = self.default_object(&TLS_OPTION) else { return };
        let options = self.tls_options(&option).unwrap_or_else(|Problem(reason, why)| {
            self.warn(&option, Problem(reason, format!("{why}; hosts without other options refuse TLS")));
            Arc::new(TlsOptions { is_closed: true, ..TlsOptions::default() })
        });
        self.out.table.default_tls_options = Some(options);
    }

    /// Has to follow all routes, whose own certificates come first.
    pub fn read_default_tls_store(&mut self) {
        let Some(store) = self.default_object(&TLS_STORE) else { return };
        if let Err(problem) = self.apply_tls_store(&store) {
            self.warn(&store, problem);
        }
    }

    fn apply_tls_store(&mut self, store: &Source) -> Read<()> {
        let tree = store.object.tree();
        let spec = Field::spec(&tree);
        let default = spec.at("defaultCertificate").given();

        for (is_default, entry) in default
            .map(|it| (true, it))
            .into_iter()
            .chain(spec.at("certificates").items()?.into_iter().map(|it| (false, it)))
        {
            let certificate = match self.certificate(store.namespace(), entry.at("secretName").text()?) {
                Ok(certificate) => certificate,
                Err(problem) => {
                    self.warn(store, problem);
                    continue;
                }
            };
            self.usage.reserve(store, Limit::Routes, certificate.names.len())?;

            let table = &mut self.out.table;
            if is_default {
                table.default_certificate.get_or_insert(certificate.served.clone());
            }
            // Unlike an Ingress's wildcard, these must not take the place of a Gateway's certificate.
            for name in certificate.names.iter() {
                table.stored_certificates.get_or_insert(name, || certificate.served.clone());
            }
        }
        spec.allow(&["certificates", "defaultCertificate"])
    }
}

fn excluded_by(spec: &Field<'_>) -> Read<Excluded> {
    let list = |name: &str| Ok(Some(spec.at(name).texts()?).filter(|names| !names.is_empty()));
    let suites = match spec.at("minVersion").text()? {
        "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => list("cipherSuites")?,
        "VersionTLS13" => Some(Vec::new()),
        _ => return Err(spec.at("minVersion").invalid("VersionTLS12 or VersionTLS13")),
    };
    Excluded::all_but(suites.as_deref(), list("curvePreferences")?.as_deref())
        .ok_or_else(|| spec.at("curvePreferences").invalid("a list with X25519, CurveP256 or CurveP384"))
}
