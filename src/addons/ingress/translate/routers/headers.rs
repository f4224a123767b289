//! Translates the middleware `headers`.

use http::header::VARY;
use http::{HeaderName, HeaderValue};

use super::fields::{Field, Read};
use crate::rule::{HeaderEdit, Source};
use crate::traefik::middleware::{Cors, Headers};
use crate::translate::{Problem, Translator};

/// Each of these switches sets a header of the response to a fixed value.
const SWITCHES: [(&str, &str, &str); 3] = [
    ("browserXssFilter", "x-xss-protection", "1; mode=block"),
    ("contentTypeNosniff", "x-content-type-options", "nosniff"),
    ("frameDeny", "x-frame-options", "DENY"),
];
/// Each of these texts is the value of a header of the response.
const TEXTS: [(&str, &str); 7] = [
    ("contentSecurityPolicy", "content-security-policy"),
    ("contentSecurityPolicyReportOnly", "content-security-policy-report-only"),
    ("customBrowserXSSValue", "x-xss-protection"),
    ("customFrameOptionsValue", "x-frame-options"),
    ("permissionsPolicy", "permissions-policy"),
    ("publicKey", "public-key-pins"),
    ("referrerPolicy", "referrer-policy"),
];
const CORS_FIELDS: [&str; 8] = [
    "accessControlAllowCredentials",
    "accessControlAllowHeaders",
    "accessControlAllowMethods",
    "accessControlAllowOriginList",
    "accessControlAllowOriginListRegex",
    "accessControlExposeHeaders",
    "accessControlMaxAge",
    "addVaryHeader",
];
const OTHER_FIELDS: [&str; 10] = [
    "allowedHosts",
    "customRequestHeaders",
    "customResponseHeaders",
    "forceSTSHeader",
    "hostsProxyHeaders",
    "isDevelopment",
    "sslProxyHeaders",
    "stsIncludeSubdomains",
    "stsPreload",
    "stsSeconds",
];
/// Traefik 3 accepts these and ignores them.
const RETIRED_FIELDS: [&str; 5] = ["featurePolicy", "sslForceHost", "sslHost", "sslRedirect", "sslTemporaryRedirect"];
/// The proxy frames messages itself, and another value here would let a backend's bytes pass for a further response.
const FRAMING: [&str; 2] = ["content-length", "transfer-encoding"];

impl Translator<'_> {
    pub(super) fn headers_middleware(&mut self, source: &Source, field: &Field<'_>) -> Read<Headers> {
        let known = [&SWITCHES.map(|it| it.0)[..], &TEXTS.map(|it| it.0), &CORS_FIELDS, &OTHER_FIELDS, &RETIRED_FIELDS];
        field.allow(&known.concat())?;
        if field.at("sslRedirect").flag()? {
            let message = "spec.headers.sslRedirect has no effect, as in Traefik 3: use redirectScheme";
            self.remark(source, Problem("UnsupportedField", message.into()));
        }

        let mut headers = Headers {
            request: custom(&field.at("customRequestHeaders"))?,
            response: fixed(field)?,
            cors: self.cors(source, field)?,
            ..Headers::default()
        };
        if !field.at("isDevelopment").flag()? {
            headers.allowed_hosts = field.at("allowedHosts").texts()?.into_iter().map(str::to_owned).collect();
            match strict_transport(field)? {
                Some(value) if field.at("forceSTSHeader").flag()? => {
                    headers.response.push(set("strict-transport-security", value))
                }
                other => headers.strict_transport = other,
            }
        }
        for (name, value) in field.at("sslProxyHeaders").entries()? {
            headers.signs_of_tls.extend(name.parse::<HeaderName>().ok().zip(value.header_value()?));
        }

        headers.response.extend(custom(&field.at("customResponseHeaders"))?);
        if field.at("addVaryHeader").flag()? {
            headers.response.push(HeaderEdit::Add(VARY, HeaderValue::from_static("Origin")));
        }
        Ok(headers)
    }

    fn cors(&mut self, source: &Source, field: &Field<'_>) -> Read<Option<Cors>> {
        let joined = |name| {
            let list = field.at(name);
            let text = Some(list.texts()?.join(",")).filter(|text| !text.is_empty());
            text.map(|text| HeaderValue::from_bytes(text.as_bytes()).map_err(|_| list.invalid("a list of names")))
                .transpose()
        };
        let cors = Cors {
            origins: field.at("accessControlAllowOriginList").texts()?.into_iter().map(str::to_owned).collect(),
            origin_patterns: self.patterns(source, &field.at("accessControlAllowOriginListRegex"))?,
            allows_credentials: field.at("accessControlAllowCredentials").flag()?,
            methods: joined("accessControlAllowMethods")?,
            headers: joined("accessControlAllowHeaders")?,
            exposed: joined("accessControlExposeHeaders")?,
            max_age_secs: field.at("accessControlMaxAge").number::<i64>()?.and_then(|secs| secs.try_into().ok()),
        };

        let has_lists = [&cors.methods, &cors.headers, &cors.exposed].iter().any(|list| list.is_some());
        let has_origins = !cors.origins.is_empty() || !cors.origin_patterns.is_empty();
        let has_switches =
            cors.allows_credentials || cors.max_age_secs.is_some() || field.at("addVaryHeader").flag()?;
        Ok((has_lists || has_origins || has_switches).then_some(cors))
    }
}

fn set(name: &'static str, value: HeaderValue) -> HeaderEdit {
    HeaderEdit::Set(HeaderName::from_static(name), value)
}

fn fixed(field: &Field<'_>) -> Read<Vec<HeaderEdit>> {
    let mut edits = Vec::new();
    for (switch, name, value) in SWITCHES {
        edits.extend(field.at(switch).flag()?.then(|| set(name, HeaderValue::from_static(value))));
    }
    for (text, name) in TEXTS {
        edits.extend(field.at(text).header_value()?.map(|value| set(name, value)));
    }
    Ok(edits)
}

/// An empty value removes its header.
fn custom(map: &Field<'_>) -> Read<Vec<HeaderEdit>> {
    let mut edits = Vec::new();
    for (name, value) in map.entries()? {
        let name: HeaderName = name.parse().map_err(|_| value.invalid("named as a header"))?;
        if FRAMING.contains(&name.as_str()) {
            return Err(value.unsupported());
        }
        edits
            .push(value.header_value()?.map_or(HeaderEdit::Remove(name.clone()), |value| HeaderEdit::Set(name, value)));
    }
    Ok(edits)
}

fn strict_transport(field: &Field<'_>) -> Read<Option<HeaderValue>> {
    let Some(secs) = field.at("stsSeconds").number::<u64>()?.filter(|secs| *secs > 0) else { return Ok(None) };
    let subdomains = if field.at("stsIncludeSubdomains").flag()? { "; includeSubDomains" } else { "" };
    let preload = if field.at("stsPreload").flag()? { "; preload" } else { "" };
    Ok(format!("max-age={secs}{subdomains}{preload}").try_into().ok())
}
