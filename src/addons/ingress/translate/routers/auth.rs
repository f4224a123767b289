//! Translates the middlewares `basicAuth` and `forwardAuth`.

use http::Uri;

use super::fields::{Field, Read};
use crate::expression::Anchor;
use crate::rule::{Protocol, Source};
use crate::traefik::CHART_NAMESPACE;
use crate::traefik::middleware::{ForwardAuth, Password};
use crate::translate::auth::SecretType;
use crate::translate::{Problem, Translator};
use crate::trust::{Authorities, BackendTls};
use skiff_object::kind::{SECRET, SERVICE};

const FORWARD_AUTH_FIELDS: [&str; 14] = [
    "addAuthCookiesToResponse",
    "address",
    "authRequestHeaders",
    "authResponseHeaders",
    "authResponseHeadersRegex",
    "authSigninURL",
    "forwardBody",
    "headerField",
    "maxBodySize",
    "maxResponseBodySize",
    "preserveLocationHeader",
    "preserveRequestMethod",
    "tls",
    "trustForwardHeader",
];

impl Translator<'_> {
    pub(super) fn password_middleware(&mut self, source: &Source, field: &Field<'_>) -> Read<Password> {
        field.allow(&["headerField", "realm", "removeHeader", "secret"])?;
        let realm = Some(field.at("realm").text()?).filter(|realm| !realm.is_empty()).unwrap_or("traefik");
        let auth = self.password_file(source, field.at("secret").required_text()?, SecretType::Traefik, realm);
        Ok(Password {
            auth: auth.map_err(|why| Problem("InvalidAuthentication", why))?,
            user_header: field.at("headerField").header_name()?,
            hides_password: field.at("removeHeader").flag()?,
        })
    }

    pub(super) fn forward_auth(&mut self, source: &Source, field: &Field<'_>) -> Read<ForwardAuth> {
        field.allow(&FORWARD_AUTH_FIELDS)?;
        if field.at("forwardBody").flag()? {
            return Err(field.at("forwardBody").unsupported());
        }

        let address = field.at("address");
        let invalid = || address.invalid("an http or https URL without a password");
        let url: Uri = address.required_text()?.trim().parse().map_err(|_| invalid())?;
        let (protocol, usual_port) = match url.scheme_str() {
            Some("http") => (Protocol::Http, 80),
            Some("https") => (Protocol::Https, 443),
            _ => return Err(invalid()),
        };
        let host = url.authority().filter(|it| !it.as_str().contains('@')).ok_or_else(invalid)?.host();

        let name = self.as_traefik_resolves(host);
        let mut upstream = self.host_upstream(
            source,
            &name,
            url.port_u16().unwrap_or(usual_port),
            Some(protocol),
            Authorities::System,
        )?;
        if protocol == Protocol::Https {
            let tls = self.tls_of_service(source, host, &field.at("tls"))?;
            upstream = self.with_tls(&upstream, tls);
        }

        // The proxy knows the names of headers only in lower case.
        let pattern = field.at("authResponseHeadersRegex");
        let expression = match pattern.text()? {
            "" => None,
            text => Some(
                self.expression(source, &format!("(?i){text}"), Anchor::Anywhere).map_err(|why| pattern.failed(why))?,
            ),
        };
        Ok(ForwardAuth {
            upstream,
            url,
            trusts_forwarded: field.at("trustForwardHeader").flag()?,
            request_headers: field.at("authRequestHeaders").header_names()?,
            response_headers: field.at("authResponseHeaders").header_names()?,
            response_header_pattern: expression,
            cookies: field.at("addAuthCookiesToResponse").texts()?.into_iter().map(str::to_owned).collect(),
            keeps_method: field.at("preserveRequestMethod").flag()?,
            keeps_location: field.at("preserveLocationHeader").flag()?,
            sign_in: field.at("authSigninURL").header_value()?,
        })
    }

    /// Traefik runs in a pod in `kube-system`, whose search path completes `NAME` and `NAME.NAMESPACE`.
    fn as_traefik_resolves(&mut self, host: &str) -> String {
        let (name, namespace) = host.split_once('.').unwrap_or((host, CHART_NAMESPACE));
        let key = SERVICE.key(namespace, name);
        let is_service = self.inputs.services.object(&key).is_some();
        self.out.references.services.insert(key);
        if is_service { format!("{name}.{namespace}.svc") } else { host.to_owned() }
    }

    fn tls_of_service(&mut self, source: &Source, host: &str, tls: &Field<'_>) -> Read<std::sync::Arc<BackendTls>> {
        tls.allow(&["caOptional", "caSecret", "certSecret", "insecureSkipVerify"])?;
        let authorities = match tls.at("caSecret").text()? {
            _ if tls.at("insecureSkipVerify").flag()? => Authorities::Any,
            "" => Authorities::System,
            secret => Authorities::Listed(self.named_authorities(source, &[(&SECRET, secret)])?),
        };
        let client = match tls.at("certSecret").text()? {
            "" => None,
            secret => Some(self.certificate(source.namespace(), secret)?.served),
        };
        Ok(BackendTls::new(host.trim_matches(['[', ']']), authorities, Vec::new(), client))
    }
}
