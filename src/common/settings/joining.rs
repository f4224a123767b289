//! What a machine needs to join a cluster.

use std::fmt;
use std::str::FromStr;

/// Address of a server, `https://HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl {
    pub host: String,
    pub port: u16,
}

impl FromStr for ServerUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.parse::<http::Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        let authority = parsed.as_ref().filter(|uri| matches!(uri.path(), "" | "/")).and_then(http::Uri::authority);
        let Some(authority) = authority else { return Err("expected https://HOST:PORT".into()) };
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        Ok(Self { host: host.into(), port: authority.port_u16().unwrap_or(6443) })
    }
}

/// A secret that is not printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub String);

impl FromStr for SecretText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "" => Err("expected a non-empty value".into()),
            long if long.len() > 4096 => Err("expected at most 4096 bytes".into()),
            token => Ok(Self(token.into())),
        }
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}
