//! Differential test: thousands of small changes to valid objects, compared with recorded kube-apiserver responses.
//!
//! Requests and responses come from `differential` in the folder that `SKIFF_UPSTREAM` names, and are recorded by
//! `tests/upstream/probe.py`. `SKIFF_SEED` selects the sample to send; `SKIFF_ANSWERS=all` sends all requests,
//! and `SKIFF_ANSWERS=Pod*,Job` those of some kinds. Differences are grouped by the changed field; `SKIFF_EXAMPLES` is
//! the number of examples per group. `known_words.txt` lists the messages that may differ.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use serde::Serialize;
use serde_json::{Map, Value, json};
use serde_yaml::Value as Ordered;

use super::tests::{World, world_in};

const SAMPLE: u64 = 5_000;
/// How many messages may differ as `known_words.txt` lists, even if all requests are sent.
const MOST_KNOWN: usize = 100;
const NAMESPACE: &str = "probe";

/// Maps whose keys users choose: differences in them are one group.
const FREE_KEYS: &[&str] = &[
    "labels",
    "annotations",
    "data",
    "stringData",
    "binaryData",
    "matchLabels",
    "nodeSelector",
    "selector",
    "limits",
    "requests",
    "hard",
    "capacity",
    "properties",
];

/// Kinds that are only tested with create: their names have meaning, or they affect later requests.
const NAMED: &[&str] = &[
    "CustomResourceDefinition",
    "APIService",
    "CSINode",
    "IPAddress",
    "Node",
    "Namespace",
    "StorageVersion",
    "CertificateSigningRequest",
    "ServiceCIDR",
    "LimitRange",
    "ResourceQuota",
    "ValidatingWebhookConfiguration",
    "MutatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
    "RuntimeClass",
    "FlowSchema",
    "PriorityLevelConfiguration",
];

/// How a response differs from the recorded one, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    /// The status code differs.
    Status,
    /// The error's fields or reasons differ.
    Causes,
    /// The stored object differs.
    Object,
    /// Only messages or warnings differ.
    Words,
    /// Messages differ as `known_words.txt` lists.
    Known,
}

fn folder() -> PathBuf {
    skiff_base::test_upstream::path("differential")
}

fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The recorded cases, one per line. `None` without `xz`.
fn cases(dir: &Path) -> Option<Vec<Value>> {
    let unpacked = Command::new("xz").arg("-dc").arg(dir.join("answers.jsonl.xz")).output().ok()?;
    let lines = String::from_utf8(unpacked.stdout).ok()?;
    lines.lines().map(|line| serde_json::from_str(line).ok()).collect()
}

/// Whether a case is in the sample of a seed.
fn is_chosen(id: u64, of: u64, seed: u64) -> bool {
    let mut mixed = (id ^ seed.rotate_left(32)).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) % of < SAMPLE
}

/// A pattern with at most one `*`.
fn fits(text: &str, pattern: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => text.len() >= start.len() + end.len() && text.starts_with(start) && text.ends_with(end),
        None => text == pattern,
    }
}

fn changed(base: &Value, case: &Value) -> Value {
    let mut new = base.clone();
    let path: Vec<&Value> = case["path"].as_array().into_iter().flatten().collect();
    let (last, before) = match path.split_last() {
        Some((last, before)) => (Some(*last), before),
        None => (None, &[][..]),
    };
    let mut place = before.iter().fold(&mut new, |place, at| inner(place, at));
    let value = case["value"].clone();
    match (case["how"].as_str().unwrap_or_default(), last) {
        ("delete", Some(last)) => match place {
            Value::Array(list) => drop(list.remove(last.as_u64().unwrap_or_default() as usize)),
            Value::Object(map) => drop(map.remove(last.as_str().unwrap_or_default())),
            _ => (),
        },
        ("set", Some(last)) => *inner(place, last) = value,
        (how, last) => {
            if let Some(last) = last {
                place = inner(place, last);
            }
            match (how, place) {
                ("append", Value::Array(list)) => list.push(value),
                (_, Value::Object(map)) => drop(map.insert(text(&value, "/0").to_owned(), value[1].clone())),
                _ => (),
            }
        }
    }
    new
}

fn inner<'v>(place: &'v mut Value, step: &Value) -> &'v mut Value {
    match step.as_u64() {
        Some(at) => &mut place[at as usize],
        None => &mut place[step.as_str().unwrap_or_default()],
    }
}

/// Replaces values that differ between runs with placeholders.
fn plain(value: &mut Value, key: &str) {
    match value {
        Value::Object(map) => {
            for field in ["managedFields", "resourceVersion", "uid", "creationTimestamp"] {
                map.remove(field);
            }
            map.iter_mut().for_each(|(key, value)| plain(value, key));
        }
        Value::Array(list) => list.iter_mut().for_each(|item| plain(item, key)),
        Value::Number(_) if key == "healthCheckNodePort" => *value = "<node-port>".into(),
        Value::Number(port) if key == "nodePort" && port.as_i64() >= Some(30_000) => *value = "<node-port>".into(),
        Value::String(text) => *text = marked(text),
        _ => (),
    }
}

fn marked(text: &str) -> String {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut out, mut rest) = (String::new(), text);
    while let Some(c) = rest.chars().next() {
        let starts = out.chars().next_back().is_none_or(|before| !is_word(before)) || !is_word(c);
        let found = [uid(rest), time(rest), volume(rest), credential(rest), address(rest)];
        let found = found.into_iter().flatten().find(|_| starts);
        match found {
            Some((len, mark)) => {
                out.push_str(mark);
                rest = &rest[len..];
            }
            None => {
                out.push(c);
                rest = &rest[c.len_utf8()..];
            }
        }
    }
    out
}

/// Whether `text` begins like `form`, in which `x` is a hexadecimal digit and `d` a decimal one.
fn has_form(text: &str, form: &str) -> bool {
    let fits = |(c, form): (u8, u8)| match form {
        b'x' => c.is_ascii_hexdigit() && !c.is_ascii_uppercase(),
        b'd' => c.is_ascii_digit(),
        _ => c == form,
    };
    text.len() >= form.len() && text.bytes().zip(form.bytes()).all(fits)
}

fn uid(text: &str) -> Option<(usize, &'static str)> {
    let form = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    has_form(text, form).then_some((form.len(), "<uid>"))
}

fn time(text: &str) -> Option<(usize, &'static str)> {
    let form = "20dd-dd-ddTdd:dd:dd";
    let rest = text.get(form.len()..).filter(|_| has_form(text, form))?;
    let decimals = rest.strip_prefix('.').map_or(0, |rest| 1 + rest.bytes().take_while(u8::is_ascii_digit).count());
    rest[decimals..].starts_with('Z').then_some((form.len() + decimals + 1, "<time>"))
}

fn volume(text: &str) -> Option<(usize, &'static str)> {
    let rest = text.strip_prefix("kube-api-access-")?;
    let random = rest.bytes().take(5).filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit()).count();
    (random == 5).then_some((text.len() - rest.len() + 5, "kube-api-access-<rand>"))
}

fn credential(text: &str) -> Option<(usize, &'static str)> {
    let rest = text.strip_prefix("X509SHA256=")?;
    (rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 64)
        .then_some((text.len() - rest.len() + 64, "<credential>"))
}

fn address(text: &str) -> Option<(usize, &'static str)> {
    let rest = text.strip_prefix("10.96.")?;
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let third = digits(rest);
    let last = digits(rest.get(third..)?.strip_prefix('.')?);
    (third > 0 && last > 0).then_some((text.len() - rest.len() + third + 1 + last, "<service-ip>"))
}

struct ActualResponse {
    code: u16,
    body: Value,
    warnings: Vec<String>,
}

async fn ask(world: &World, method: &str, path: &str, body: &impl Serialize) -> ActualResponse {
    let body = Some(serde_json::to_string(body).unwrap()).filter(|body| body != "null");
    let body = Bytes::from(body.unwrap_or_default());
    let request = Request::builder().method(method).uri(path).header("user-agent", "probe/1");
    let request = request.header("content-type", "application/json").body(Full::new(body)).unwrap();
    let answer = world.api.answer(request, &world.admin()).await;
    let warnings = answer.headers().get_all("warning").iter();
    let warnings = warnings.map(|warning| marked(&String::from_utf8_lossy(warning.as_bytes()))).collect();
    let code = answer.status().as_u16();
    let bytes = answer.into_body().collect().await.unwrap().to_bytes();
    ActualResponse { code, body: serde_json::from_slice(&bytes).unwrap_or_default(), warnings }
}

/// Normalizes a response like the recorded ones.
fn comparable(mut body: Value, code: u16) -> Value {
    plain(&mut body, "");
    if body["kind"] == "CertificateSigningRequest" {
        for field in ["username", "groups", "uid", "extra"] {
            body["spec"].as_object_mut().map(|spec| spec.remove(field)); // the requesting user
        }
    }
    if code >= 400 && text(&body, "/details/name").starts_with("probe") {
        body["details"]["name"] = "probe".into();
    }
    body
}

fn causes(body: &Value) -> (&str, Vec<(&str, &str)>) {
    let causes = body.pointer("/details/causes").and_then(Value::as_array).into_iter().flatten();
    let mut causes: Vec<_> = causes.map(|cause| (text(cause, "/field"), text(cause, "/reason"))).collect();
    causes.sort_unstable();
    (text(body, "/reason"), causes)
}

fn first_difference(wanted: &Value, got: &Value, path: &str) -> Option<String> {
    let short = |value: &Value| value.to_string().chars().take(150).collect::<String>();
    let describe =
        |wanted: &Value, got: &Value| Some(format!("{path}: expected {}, got {}", short(wanted), short(got)));
    match (wanted, got) {
        (Value::Object(a), Value::Object(b)) => {
            a.keys().chain(b.keys()).find_map(|key| match (a.get(key), b.get(key)) {
                (Some(a), Some(b)) => first_difference(a, b, &format!("{path}.{key}")),
                (a, b) => Some(format!("{path}.{key}: expected {a:?}, got {b:?}")),
            })
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().find_map(|(at, (a, b))| first_difference(a, b, &format!("{path}[{at}]")))
        }
        _ if wanted == got => None,
        _ => describe(wanted, got),
    }
}

fn classify_difference(kind: &str, wanted: &Value, got: &ActualResponse) -> Option<(Level, String)> {
    let (code, body) = (wanted["status"].as_u64().unwrap_or_default() as u16, &wanted["body"]);
    let (theirs, ours) = (text(body, "/message"), text(&got.body, "/message"));
    if code != got.code {
        let words = if got.code >= 400 { ours } else { theirs };
        return Some((Level::Status, format!("{code} expected, got {}: {words}", got.code)));
    }
    if code >= 400 {
        if causes(body) != causes(&got.body) {
            return Some((Level::Causes, format!("expected {:?}, got {:?}", causes(body), causes(&got.body))));
        }
        if theirs != ours {
            let level = if is_known(kind, theirs, ours) { Level::Known } else { Level::Words };
            return Some((level, excerpts(theirs, ours)));
        }
    } else if let Some(difference) = first_difference(body, &got.body, "") {
        return Some((Level::Object, difference));
    }
    let warnings: Vec<&str> = wanted["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    (warnings != got.warnings).then(|| (Level::Words, format!("expected {warnings:?}\n    got {:?}", got.warnings)))
}

/// An object with its fields in the order of `like`, which is that of the recorded request: warnings depend on it.
fn in_order(value: &Value, like: &Ordered) -> Ordered {
    match (value, like) {
        (Value::Object(map), Ordered::Mapping(like)) => {
            let known = like.keys().filter_map(Ordered::as_str).filter(|key| map.contains_key(*key));
            let new = map.keys().map(String::as_str).filter(|key| !like.contains_key(*key));
            let field = |key: &str| (key.into(), in_order(&map[key], like.get(key).unwrap_or(&Ordered::Null)));
            Ordered::Mapping(known.chain(new).map(field).collect())
        }
        (Value::Array(list), Ordered::Sequence(like)) => {
            let item = |(at, item): (usize, &Value)| in_order(item, like.get(at).unwrap_or(&Ordered::Null));
            Ordered::Sequence(list.iter().enumerate().map(item).collect())
        }
        _ => serde_yaml::to_value(value).unwrap(),
    }
}

/// The server under test, with the base objects for updates.
struct Probe {
    world: World,
    bases: Vec<Value>,
    /// The bases with their fields in order.
    ordered: Vec<Ordered>,
    /// Plural names by `apiVersion/kind`, and whether objects are in namespaces.
    resources: BTreeMap<String, (String, bool)>,
    stored: BTreeMap<u64, (String, Value)>,
}

impl Probe {
    async fn new(bases: Vec<Value>) -> Self {
        let world = world_in("10.96.0.0/16").await;
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
        ask(&world, "POST", "/api/v1/namespaces", &namespace).await;
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        ask(&world, "POST", &format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts"), &account).await;
        let ordered: Vec<Ordered> =
            serde_json::from_slice(&std::fs::read(folder().join("bases.json")).unwrap()).unwrap();
        let ordered = ordered.into_iter().map(|base| base["object"].clone()).collect();
        let mut probe = Self { world, bases, ordered, resources: BTreeMap::new(), stored: BTreeMap::new() };
        for version in probe.bases.iter().map(|base| text(base, "/apiVersion").to_owned()).collect::<Vec<_>>() {
            let served = ask(&probe.world, "GET", &root(&version), &Value::Null).await.body;
            for resource in served["resources"].as_array().into_iter().flatten() {
                let (name, is_namespaced) = (text(resource, "/name"), resource["namespaced"] == true);
                if !name.contains('/') {
                    let kind = format!("{version}/{}", text(resource, "/kind"));
                    probe.resources.insert(kind, (name.to_owned(), is_namespaced));
                }
            }
        }
        for (number, base) in probe.bases.clone().into_iter().enumerate() {
            if NAMED.contains(&text(&base, "/kind")) {
                continue;
            }
            let Some(place) = probe.collection(&base) else { continue };
            let made = ask(&probe.world, "POST", &place, &named(base, number as u64, None)).await;
            if made.code == 201 {
                probe.stored.insert(number as u64, (format!("{place}/probe-{number}"), made.body));
            }
        }
        probe
    }

    fn collection(&self, base: &Value) -> Option<String> {
        let version = text(base, "/apiVersion");
        let (plural, is_namespaced) = self.resources.get(&format!("{version}/{}", text(base, "/kind")))?;
        let namespace = if *is_namespaced { format!("/namespaces/{NAMESPACE}") } else { String::new() };
        Some(format!("{}{namespace}/{plural}", root(version)))
    }

    async fn difference(&self, case: &Value) -> Option<(Level, String)> {
        let number = case["base"].as_u64().unwrap_or_default();
        let base = &self.bases[number as usize];
        let validation = text(case, "/validation");
        let more = if validation.is_empty() { String::new() } else { format!("&fieldValidation={validation}") };
        let (method, place, body) = if case["method"] == "POST" {
            ("POST", self.collection(base)?, changed(base, case))
        } else {
            let Some((place, old)) = self.stored.get(&number) else {
                return Some((Level::Status, "the object to update could not be created".to_owned()));
            };
            ("PUT", place.clone(), changed(&named(base.clone(), number, Some(old)), case))
        };
        let body = in_order(&body, &self.ordered[number as usize]);
        let mut got = ask(&self.world, method, &format!("{place}?dryRun=All{more}"), &body).await;
        got.body = comparable(got.body, got.code);
        classify_difference(text(case, "/kind"), &case["answer"], &got)
    }
}

fn root(version: &str) -> String {
    format!("{}/{version}", if version.contains('/') { "/apis" } else { "/api" })
}

/// The object that updates of a base begin with.
fn named(mut base: Value, number: u64, old: Option<&Value>) -> Value {
    if let Some(meta) = base["metadata"].as_object_mut() {
        meta.insert("name".into(), format!("probe-{number}").into());
        meta.remove("generateName");
        if let Some(old) = old {
            meta.insert("resourceVersion".into(), old["metadata"]["resourceVersion"].clone());
        }
    }
    base
}

/// The length of the common prefix.
fn common(a: &str, b: &str) -> usize {
    let same = a.chars().zip(b.chars()).take_while(|(a, b)| a == b);
    same.map(|(c, _)| c.len_utf8()).sum()
}

/// Whether every difference between two messages is listed: lines are `KIND EXPECTED GOT`, with what follows the common part.
fn is_known(kind: &str, mut expected: &str, mut got: &str) -> bool {
    let lines = include_str!("known_words.txt").lines().filter(|line| !line.starts_with('#'));
    let rules: Vec<Vec<&str>> = lines.map(|line| line.split(' ').collect()).collect();
    while expected != got {
        let at = common(expected, got);
        let rest = rules.iter().find_map(|rule| match rule[..] {
            [of, a, b] if fits(kind, of) => expected[at..].strip_prefix(a).zip(got[at..].strip_prefix(b)),
            _ => None,
        });
        let Some(rest) = rest else { return false };
        (expected, got) = rest;
    }
    true
}

/// Two messages from shortly before their first difference.
fn excerpts(expected: &str, got: &str) -> String {
    let at = common(expected, got);
    let start = expected[..at].char_indices().rev().nth(60).map_or(0, |(start, _)| start);
    let short = |text: &str| text[start..].chars().take(200).collect::<String>();
    format!("expected …{}\n         got …{}", short(expected), short(got))
}

/// The field that a case changed, without the keys that users choose.
fn field_of(case: &Value) -> String {
    let added = (case["how"] == "add").then(|| &case["value"][0]);
    let steps = case["path"].as_array().into_iter().flatten().chain(added).filter_map(Value::as_str);
    let mut names: Vec<&str> = Vec::new();
    let mut before = "";
    for step in steps {
        names.push(if FREE_KEYS.contains(&before) { "*" } else { step });
        before = step;
    }
    names.join(".")
}

/// Differences by level, kind and field, with a line for each.
#[derive(Default)]
struct Report(BTreeMap<(Level, String), Vec<String>>);

impl Report {
    fn add(&mut self, level: Level, case: &Value, verdict: &str) {
        let (id, method, how, value) = (&case["id"], text(case, "/method"), text(case, "/how"), &case["value"]);
        let value: String = value.to_string().chars().take(80).collect();
        let group = format!("{} {}", text(case, "/kind"), field_of(case));
        let validation = text(case, "/validation");
        self.0.entry((level, group)).or_default().push(format!("#{id} {method} {how} {value} {validation}: {verdict}"));
    }

    fn count(&self, level: Level) -> usize {
        self.0.iter().filter(|((of, _), _)| *of == level).map(|(_, lines)| lines.len()).sum()
    }

    fn show(&self, examples: usize) -> String {
        let mut groups: Vec<_> = self.0.iter().collect();
        groups.sort_by_key(|((level, _), lines)| (*level, std::cmp::Reverse(lines.len())));
        let mut out = String::new();
        for ((level, group), lines) in groups {
            out += &format!("{level:?} {group} ({})\n", lines.len());
            lines.iter().take(examples).for_each(|line| out += &format!("    {line}\n"));
        }
        out
    }
}

/// Fails without the data or `xz`. `tests/run.sh` skips it if the data is missing.
#[tokio::test]
async fn responses_to_changed_objects_match_upstream() {
    let dir = folder();
    let bases = std::fs::read_to_string(dir.join("bases.json"));
    let bases = bases.unwrap_or_else(|_| panic!("no recorded responses in {}", dir.display()));
    let cases = cases(&dir).expect("xz unpacks the recorded responses");
    let bases: Vec<Map<String, Value>> = serde_json::from_str(&bases).unwrap();
    let bases = bases.into_iter().map(|base| base["object"].clone()).collect();
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let wanted = variable("SKIFF_ANSWERS");
    let seed = variable("SKIFF_SEED").parse().unwrap_or(1);
    let count = cases.len() as u64;
    let is_asked = |case: &&Value| match wanted.as_str() {
        "" => is_chosen(case["id"].as_u64().unwrap_or_default(), count, seed),
        "all" => true,
        kinds => kinds.split(',').any(|kind| fits(text(case, "/kind"), kind)),
    };
    let probe = Probe::new(bases).await;
    let (mut asked, mut report) = (0, Report::default());
    for case in cases.iter().filter(is_asked) {
        asked += 1;
        if let Some((level, verdict)) = probe.difference(case).await {
            report.add(level, case, &verdict);
        }
    }
    let levels = [Level::Status, Level::Causes, Level::Object, Level::Words, Level::Known];
    let counts = levels.map(|level| format!("{} {level:?}", report.count(level)));
    let summary = format!("{asked} requests; different: {}", counts.join(", "));
    println!("{summary}");
    assert!(asked > 0, "no recorded case was selected");
    let examples = variable("SKIFF_EXAMPLES").parse().unwrap_or(2);
    let known = report.count(Level::Known);
    let is_same = report.0.keys().all(|(level, _)| *level == Level::Known) && known <= MOST_KNOWN;
    assert!(is_same, "responses differ from upstream's\n{}{summary}", report.show(examples));
}
