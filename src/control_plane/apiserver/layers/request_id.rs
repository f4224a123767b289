//! The `Audit-ID` header: uses the client's request ID or generates one, and adds it to the response.

use http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue};

use crate::answer::Answer;
use crate::pipeline::Api;
use skiff_base::rand;

pub const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache, private");

/// Returns the request's ID, and leaves it in the headers for the audit log and for forwarding.
pub fn assign(api: &Api, headers: &mut HeaderMap) -> HeaderValue {
    let generate = || HeaderValue::try_from(rand::uuid(&*api.rand)).unwrap_or(HeaderValue::from_static("none"));
    let id = headers.get(AUDIT_ID).cloned().unwrap_or_else(generate);
    headers.insert(AUDIT_ID, id.clone());
    id
}

pub fn add_to(answer: &mut Answer, mut id: HeaderValue) {
    // HTTP/2 then keeps it out of the compression table, from which it would evict the headers that do repeat.
    id.set_sensitive(true);
    answer.headers_mut().insert(AUDIT_ID, id);
    answer.headers_mut().entry(CACHE_CONTROL).or_insert(NO_CACHE);
}
