//! Request lines, Accept headers and the JSONPath of printer columns.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_apiserver::negotiate;
use skiff_apiserver::request::RequestLine;
use skiff_object::jsonpath;
use skiff_object::tree::json;

fuzz_target!(|text: &str| {
    let mut parts = text.splitn(3, '\n');
    let (path, query, accept) = (parts.next(), parts.next(), parts.next());
    for method in ["GET", "POST", "DELETE", "CONNECT"] {
        let line = RequestLine::read(method, path.unwrap_or_default(), query.unwrap_or_default());
        line.flag("watch");
    }
    let _ = negotiate::accept(accept.unwrap_or_default(), false);
    let tree = json!({"spec": {"list": [{"name": "a"}], "x.y": 1}});
    if let Ok(path) = jsonpath::Path::parse(path.unwrap_or_default()) {
        path.first(&tree);
    }
});
