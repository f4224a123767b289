//! IPAddress: an IP address allocated to a Service.

use crate::check::{Field, immutable};
use crate::ip;
use crate::{Column, ResourceDef, Rules, Version};
use skiff_object::field::FieldErrors;
use skiff_object::names;
use skiff_object::tree::{Tree, TreePath};

pub static DEF: ResourceDef = ResourceDef {
    short_names: &["ip"],
    columns: &[Column::NAME, Column::with("ParentRef", parent), Column::AGE.unannounced()],
    rules: &IPAddress,
    ..ResourceDef::cluster(
        "networking.k8s.io",
        "IPAddress",
        "ipaddresses",
        "ipaddress",
        &[
            Version::on("v1", "io.k8s.api.networking.v1.IPAddress"),
            Version::off("v1beta1", "io.k8s.api.networking.v1beta1.IPAddress"),
        ],
    )
};

/// `resource.group/namespace/name` of the parent reference.
fn parent(object: &Tree) -> Tree {
    let Some(parent) = object.at("spec.parentRef") else { return "<none>".into() };
    let mut text = parent.text("resource").to_owned();
    for (mark, part) in [(".", "group"), ("/", "namespace")] {
        if !parent.text(part).is_empty() {
            text += &format!("{mark}{}", parent.text(part));
        }
    }
    format!("{}/{}", text.to_lowercase(), parent.text("name")).into()
}

pub struct IPAddress;

impl Rules for IPAddress {
    fn validate(&self, new: &Tree, old: Option<&Tree>, errors: &mut FieldErrors) {
        if let Some(old) = old {
            return immutable(errors, new, old, "spec.parentRef");
        }
        let parent = Field::root(new).child("spec.parentRef");
        if !parent.exists() {
            return parent.required(errors, "");
        }
        parent.child("group").format_unless_empty(errors, names::is_dns1123_subdomain);
        for (field, needed) in [("resource", true), ("name", true), ("namespace", false)] {
            let place = parent.child(field);
            if place.is_empty() && needed {
                place.required(errors, "");
            }
            place.format(errors, names::path_segment(place.str(), false));
        }
    }

    fn validate_name(&self, name: &str, _is_prefix: bool) -> Vec<String> {
        let (text, mut errors) = (Tree::from(name), FieldErrors::default());
        ip::check_strict(&Field::new(&text, ""), &mut errors);
        let detail = |body: String| body.rsplit_once("\": ").map_or(body.clone(), |(_, detail)| detail.to_owned());
        errors.list.into_iter().map(|error| detail(error.body)).collect()
    }
}
