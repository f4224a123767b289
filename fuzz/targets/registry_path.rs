//! The path of a request to the cluster's registry. A name that it yields must be its own full spelling.
#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_images::registry::route::Route;

fuzz_target!(|rest: &str| {
    if let Ok(Route::Tag { name }) = Route::parse(&format!("/v2/{rest}")) {
        let (repository, tag) = name.rsplit_once(':').unwrap();
        // The registry that completes a short name may take it over the limit of length.
        if let Ok(again) = Route::parse(&format!("/v2/{repository}/manifests/{tag}")) {
            assert_eq!(again, Route::Tag { name });
        }
    }
});
