//! Metrics of the API requests of this process's components, with client-go's names.

use std::time::Duration;

use http::StatusCode;

use skiff_base::metrics::metrics;
use skiff_object::{Status, Verb};

metrics! { Both:
    REQUESTS: Counter = "rest_client_requests_total" ["code", "method"] "Number of API requests, without watches.";
    SECONDS: Histogram = "rest_client_request_duration_seconds" ["verb"] "Duration of API requests, in seconds.";
}

pub fn count(verb: Verb, error: Option<&Status>, took: Duration) {
    let (method, success) = match verb {
        Verb::Get | Verb::List | Verb::Watch => ("GET", 200),
        Verb::Create => ("POST", 201),
        Verb::Update => ("PUT", 200),
        Verb::Patch => ("PATCH", 200),
        Verb::Delete | Verb::DeleteCollection => ("DELETE", 200),
    };
    let code = StatusCode::from_u16(error.map_or(success, Status::code));
    REQUESTS.with(&[code.as_ref().map_or("<error>", StatusCode::as_str), method]).add(1);
    SECONDS.with(&[method]).observe(took);
}
