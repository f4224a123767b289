//! Credentials in request headers. After they are read, [`remove`] strips them, so that no proxied pod, service, node
//! or API server can reuse them.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_PROTOCOL};

use super::{Refused, impersonate};
use skiff_object::User;
use skiff_transport::websocket;

/// A token in a WebSocket's list of protocols, for browsers, which cannot set headers.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
/// Headers of front proxies and of impersonation.
const USER_HEADERS: [&str; 2] = ["x-remote-", "impersonate-"];

/// The bearer token, if any. A token sent as a WebSocket subprotocol requires a second subprotocol that the server can
/// select.
pub fn bearer(headers: &HeaderMap) -> Result<Option<String>, Refused> {
    let text = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default().trim();
    if let Some((scheme, token)) = text.split_once(' ')
        && scheme.eq_ignore_ascii_case("bearer")
        && !token.trim().is_empty()
    {
        return Ok(Some(token.trim().to_owned()));
    }
    if !websocket::is_upgrade(headers) {
        return Ok(None);
    }
    let offered = websocket::offered_protocols(headers);
    let mut tokens = offered.iter().filter_map(|protocol| protocol.strip_prefix(TOKEN_PROTOCOL));
    let Some(encoded) = tokens.next() else { return Ok(None) };
    if tokens.next().is_some() {
        return Err(Refused::because("several tokens among the WebSocket protocols"));
    }
    if offered.len() == 1 {
        return Err(Refused::because("no WebSocket protocol besides the token"));
    }
    let token = BASE64.decode(encoded.trim_end_matches('=')).ok().and_then(|token| String::from_utf8(token).ok());
    token.map(Some).ok_or_else(|| Refused::because("the token among the WebSocket protocols is not base64url"))
}

/// The user in the front-proxy headers, if any.
pub fn proxied(headers: &HeaderMap) -> Option<User> {
    headers.get("x-remote-user").filter(|name| !name.is_empty())?;
    let all = |name: &str| -> Vec<String> {
        // Names are UTF-8, which `to_str` refuses.
        headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect()
    };
    let first = |name: &str| all(name).into_iter().next().unwrap_or_default();
    let mut user = User { name: first("x-remote-user"), uid: first("x-remote-uid"), ..User::default() };
    user.groups = all("x-remote-group");
    user.groups.retain(|group| !group.is_empty());
    for name in headers.keys() {
        if let Some(key) = name.as_str().strip_prefix("x-remote-extra-") {
            user.extra.insert(impersonate::unescape(key), all(name.as_str()));
        }
    }
    Some(user)
}

/// Removes tokens and user headers. Other WebSocket subprotocols are kept.
pub fn remove(headers: &mut HeaderMap) {
    headers.remove(AUTHORIZATION);
    let about_users = |name: &&HeaderName| USER_HEADERS.iter().any(|prefix| name.as_str().starts_with(prefix));
    let names: Vec<HeaderName> = headers.keys().filter(about_users).cloned().collect();
    names.iter().for_each(|name| drop(headers.remove(name)));
    let offered = websocket::offered_protocols(headers);
    if offered.iter().any(|protocol| protocol.starts_with(TOKEN_PROTOCOL)) {
        let others: Vec<&str> = offered.into_iter().filter(|protocol| !protocol.starts_with(TOKEN_PROTOCOL)).collect();
        match HeaderValue::from_str(&others.join(",")) {
            Ok(others) if !others.is_empty() => drop(headers.insert(SEC_WEBSOCKET_PROTOCOL, others)),
            _ => drop(headers.remove(SEC_WEBSOCKET_PROTOCOL)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_credential_headers_are_removed() {
        let mut headers = HeaderMap::new();
        let token = format!("{TOKEN_PROTOCOL}c2VjcmV0");
        for (name, value) in [
            ("authorization", "Bearer secret"),
            ("x-remote-user", "root"),
            ("x-remote-extra-scopes", "all"),
            ("impersonate-user", "root"),
            ("impersonate-extra-scopes", "all"),
            ("sec-websocket-protocol", &format!("v5.channel.k8s.io, {token}")),
            ("sec-websocket-protocol", "v4.channel.k8s.io"),
            ("accept", "*/*"),
        ] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_str(value).unwrap());
        }
        remove(&mut headers);
        assert_eq!(headers.len(), 2, "{headers:?}");
        assert_eq!(headers["sec-websocket-protocol"], "v5.channel.k8s.io,v4.channel.k8s.io");
        assert_eq!(headers["accept"], "*/*");
    }
}
