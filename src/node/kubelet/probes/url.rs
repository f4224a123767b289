//! The paths of probes and their redirects. Pure.

/// Percent-encodes what a request line cannot have. Escapes that are there stay.
pub fn escape(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_graphic() && !b"\"<>`".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

/// `location` as a whole URL; `None` if it names no host.
pub fn with_scheme(location: &str, is_https: bool) -> Option<String> {
    if location.starts_with("//") {
        return Some(format!("{}:{location}", if is_https { "https" } else { "http" }));
    }
    let (scheme, _) = location.split_once("://")?;
    scheme.bytes().all(|byte| byte.is_ascii_alphabetic()).then(|| location.to_owned())
}

/// The path and query that `reference` means on the page `base`, as in RFC 3986.
pub fn resolve(base: &str, reference: &str) -> String {
    let (base, _) = split_query(base);
    let (path, query) = split_query(reference);
    let folder = base.rfind('/').map_or("/", |at| &base[..=at]);
    let joined = match path {
        "" => base.to_owned(),
        _ if path.starts_with('/') => path.to_owned(),
        _ => format!("{folder}{path}"),
    };

    let mut segments = Vec::new();
    for segment in joined.split('/').skip(1) {
        match segment {
            "." => (),
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if joined.ends_with("/.") || joined.ends_with("/..") {
        segments.push("");
    }
    format!("/{}{query}", segments.join("/"))
}

fn split_query(reference: &str) -> (&str, &str) {
    reference.split_at(reference.find(['?', '#']).unwrap_or(reference.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_can_be_requested() {
        assert_eq!(escape("/santé check?a=%20"), "/sant%C3%A9%20check?a=%20");
    }

    #[test]
    fn a_redirect_is_relative_to_its_page() {
        let next = ["c", "./c", "../c", "../../../c", "..", "/c?to=/../x", "?y"].map(|to| resolve("/app/a/b?x=/1", to));
        assert_eq!(next, ["/app/a/c", "/app/a/c", "/app/c", "/c", "/app/", "/c?to=/../x", "/app/a/b?y"]);
        assert_eq!(with_scheme("//host/a", true).unwrap(), "https://host/a");
        assert_eq!(with_scheme("login?next=http://host", true), None);
    }
}
