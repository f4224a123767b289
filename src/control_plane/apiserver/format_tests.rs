//! A list that is written item by item equals the same list encoded as a whole.

use std::io::Read as _;

use bytes::Bytes;
use http::Request;
use http_body::Body as _;
use http_body_util::{BodyExt, Full};

use super::testing::{World, world};
use skiff_object::codec::indent::indent;
use skiff_object::codec::protobuf;
use skiff_object::codec::yaml::to_yaml;
use skiff_object::schema::{Schema, builtin};
use skiff_object::tree::{Tree, TreePath, json};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const METADATA: &str = ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const TABLE: &str = ";as=Table;g=meta.k8s.io;v=v1";

async fn fetch(world: &World, path: &str, accept: &str, encoding: &str) -> Vec<u8> {
    let request = Request::get(path).header("accept", accept).header("accept-encoding", encoding);
    let answer = world.api.answer(request.body(Full::<Bytes>::default()).unwrap(), &world.admin()).await;
    assert_eq!(answer.status(), 200, "{path} as {accept}");
    let is_packed = answer.headers().contains_key("content-encoding");
    let announced = answer.body().size_hint().exact();

    let sent = answer.into_body().collect().await.unwrap().to_bytes();
    assert!(announced.is_none_or(|len| len == sent.len() as u64), "{path} as {accept}");
    let mut bytes = sent.to_vec();
    if is_packed {
        bytes.clear();
        flate2::read::GzDecoder::new(&*sent).read_to_end(&mut bytes).unwrap();
    }
    assert_eq!(is_packed, encoding == "gzip" && bytes.len() >= 128 << 10, "{path} as {accept}");
    bytes
}

fn schema_of(list: &Tree) -> Schema<'static> {
    let metadata = || builtin().named("apimachinery.pkg.apis.meta.v1.PartialObjectMetadataList");
    builtin().kind(list.text("apiVersion"), list.text("kind")).or_else(metadata).unwrap()
}

/// Compares all formats of a list with its compact JSON. The second round finds the lengths that the first has left.
async fn check(world: &World, path: &str) {
    for (shape, encoding) in ["", METADATA, TABLE].into_iter().flat_map(|shape| [(shape, "identity"), (shape, "gzip")])
    {
        let fetch = async |media: &str| fetch(world, path, &format!("{media}{shape}"), encoding).await;
        let compact = fetch("application/json").await;
        let list: Tree = serde_json::from_slice(&compact).unwrap();

        assert!(fetch("application/json;pretty=1").await == indent(&compact), "{path}{shape} indented");
        assert!(fetch("application/yaml").await == to_yaml(&list).as_bytes(), "{path}{shape} as YAML");
        if shape != TABLE {
            assert!(fetch(PROTOBUF).await == protobuf::encode(&list, schema_of(&list)), "{path}{shape} as protobuf");
        }
    }
}

#[tokio::test]
async fn empty_small_and_large_lists_are_the_same_in_all_formats() {
    let world = world().await;
    check(&world, SECRETS).await;

    for (number, len) in [0, 100, 127, 128, 20_000, 200_000, 3].into_iter().enumerate() {
        let metadata = json!({"name": format!("s{number}"), "annotations": {"note": "<a \"b\"\n\\ é>"}});
        world.ok(&format!("POST {SECRETS}"), json!({"metadata": metadata, "stringData": {"a": "x".repeat(len)}})).await;
    }
    for query in ["", "?limit=1", "?limit=4&includeObject=Object", "?limit=2&includeObject=None"] {
        check(&world, &format!("{SECRETS}{query}")).await;
    }
}

#[tokio::test]
async fn lists_in_another_version_than_the_stored_one_are_the_same_in_all_formats() {
    let world = world().await;
    let path = |version| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = json!({"scaleTargetRef": target, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50});
    world.ok(&format!("POST {}", path("v1")), json!({"metadata": {"name": "web"}, "spec": spec})).await;

    for version in ["v1", "v2", "v1"] {
        check(&world, &format!("{}?includeObject=Object", path(version))).await;
        let accept = format!("application/json{TABLE}");
        let line = format!("GET {}?includeObject=Object", path(version));
        let (_, table) = world.send_with(&line, Tree::Null, &[("accept", &accept)]).await;
        assert_eq!(table.items("rows")[0].text("object.apiVersion"), format!("autoscaling/{version}"));
    }
}

#[test]
fn all_lists_number_their_fields_alike() {
    for (kind, id) in builtin().kinds.iter().filter(|(kind, _)| kind.ends_with("List")) {
        let number = |name| Schema { types: builtin(), id: *id }.field(name).map(|field| field.number);
        assert!(number("items").is_none() || [number("metadata"), number("items")] == [Some(1), Some(2)], "{kind}");
    }
}
