//! What hosts get only if no Ingress has given it to them: a redirect from or to `www`, a route for their
//! `server-snippet`, and a certificate.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use http::StatusCode;

use super::limits::Limit;
use super::references::Certificate;
use super::{Problem, Translator};
use crate::rule::{Backend, Filter, Policy, Redirect, Source};
use crate::snippet::Snippets;
use crate::table::{Route, Tls};
use crate::{CLASS, reservation};
use skiff_object::kind::INGRESS_CLASS;
use skiff_security::dynamic_certificate::DynamicCertificate;

/// Collected while Ingresses are translated.
#[derive(Default)]
pub struct Hosts {
    /// The hosts with `from-to-www-redirect`, each with its oldest such Ingress.
    pub redirected_to: BTreeMap<String, Source>,
    /// The hosts that take any certificate of their namespace which has their name.
    pub uncertified: Vec<(String, Source)>,
    /// By namespace and each name in them.
    certificates: HashMap<(String, String), Arc<DynamicCertificate>>,
    /// Namespace and name of the Secrets of those.
    secrets: HashSet<(String, String)>,
}

impl Hosts {
    pub fn offer(&mut self, namespace: &str, secret: &str, certificate: &Certificate) {
        if self.secrets.insert((namespace.to_owned(), secret.to_owned())) {
            for name in certificate.names.iter() {
                let key = (namespace.to_owned(), name.clone());
                self.certificates.entry(key).or_insert_with(|| certificate.served.clone());
            }
        }
    }

    fn certificate_for(&self, namespace: &str, host: &str) -> Option<&Arc<DynamicCertificate>> {
        let named = |name: String| self.certificates.get(&(namespace.to_owned(), name));
        named(host.to_owned()).or_else(|| named(format!("*.{}", host.split_once('.')?.1)))
    }
}

impl Translator<'_> {
    /// Has to follow all Ingresses.
    pub(super) fn complete_hosts(&mut self) {
        let mut hosts = std::mem::take(&mut self.hosts);
        for (to, source) in std::mem::take(&mut hosts.redirected_to) {
            hosts.uncertified.extend(self.redirect_www(&source, to).map(|from| (from, source)));
        }
        self.add_snippet_routes();

        for (host, source) in &hosts.uncertified {
            let table = &mut self.out.table;
            // The listener of a Gateway may require client certificates.
            if let Some(certificate) = hosts.certificate_for(source.namespace(), host)
                && table.lacks_certificate(host)
                && !table.is_reserved(host)
            {
                table.ingress_tls.get_or_insert(host, || (source.clone(), Tls::Http(Some(certificate.clone()))));
            }
        }
        self.read_default_certificate();
    }

    /// Returns the host that is redirected.
    fn redirect_www(&mut self, source: &Source, to: String) -> Option<String> {
        if to.is_empty() || to.starts_with('*') {
            self.warn(source, Problem("InvalidAnnotation", "from-to-www-redirect needs an exact host".into()));
            return None;
        }
        let from = to.strip_prefix("www.").map_or_else(|| format!("www.{to}"), str::to_owned);
        if self.out.table.ingress_routes.get(&from).is_some() {
            let message = format!("{from} is not redirected to {to}, because an Ingress has that host");
            self.remark(source, Problem("Conflict", message));
            return None;
        }
        if !self.may_use_host(source, &from, reservation::Certificate::Other) {
            return None;
        }
        self.usage.reserve(source, Limit::Routes, 1).map_err(|problem| self.warn(source, problem)).ok()?;

        let redirect = Redirect { status: StatusCode::PERMANENT_REDIRECT, host: Some(to), ..Redirect::default() };
        let rule = self.rule(source, vec![Filter::Redirect(Box::new(redirect))], Vec::new(), Policy::default());
        self.out.table.ingress_routes.add(&from, Route::fallback(rule));
        Some(from)
    }

    /// A snippet also sees the requests for which its host has no path, such as `/` where there is only `/app`.
    fn add_snippet_routes(&mut self) {
        for ((_, host), known) in std::mem::take(&mut self.host_snippets) {
            // A host without routes is over a limit, or belongs to a Gateway.
            if !known.snippet.may_answer() || self.out.table.ingress_routes.get(&host).is_none() {
                continue;
            }
            let backend = Backend { weight: 1, filters: Vec::new(), upstream: Err(StatusCode::NOT_FOUND) };
            let snippets = Snippets { of_host: Some(known.snippet), of_path: None };
            let rule = self.rule(&known.source, Vec::new(), vec![backend], Policy { snippets, ..Policy::default() });
            self.out.table.ingress_routes.add(&host, Route::fallback(rule));
        }
    }

    fn read_default_certificate(&mut self) {
        let Some((namespace, name)) = self.out.table.settings.default_certificate.clone() else { return };
        let Some(class) = self.inputs.routes.object(&INGRESS_CLASS.key("", CLASS)) else { return };
        match self.certificate(&namespace, &name) {
            Ok(certificate) => self.out.table.default_certificate = Some(certificate.served),
            Err(problem) => self.warn(&Source { kind: &INGRESS_CLASS, object: class.clone() }, problem),
        }
    }
}
