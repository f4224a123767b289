//! Tests of `registries.yaml`.

use super::*;

const FILE: &str = r#"
mirrors:
  A.example:
    endpoint: [one.example, "HTTP://two.example:80/v2/team/"]
    rewrite: {'^team/(\w+)': "copy/$1", "^(.*)": "other/${1}"}
  b.example:
  "*": {endpoint: [one.example]}
configs:
  https://one.example/v2:
    auth: {username: 'a"b', password: 007}
    tls:
      ca_file: /ca.crt
      cert_file:
"#;

fn parse(text: &str) -> Registries {
    Registries::parse(text, false, &mut Vec::new()).unwrap()
}

#[test]
fn mirrors_keep_their_order_and_get_the_settings_of_their_host() {
    let mut registries = parse(FILE);
    expect_test::expect![[r#"
        [host]
        [host."https://one.example/v2"]
        capabilities = ["pull", "resolve"]
        override_path = true
        ca = "/ca.crt"
        [host."http://two.example:80/v2/team"]
        capabilities = ["pull", "resolve"]
        override_path = true
    "#]]
    .assert_eq(&registries.hosts_files()["a.example"]);
    assert!(
        registries.credentials().ends_with("\"one.example\".auth]\n  username = \"a\\\"b\"\n  password = \"007\"\n")
    );
    registries.mirrors_only = true;
    assert!(registries.hosts_files()["_default"].starts_with("server = \"https://one.example/v2\"\n"));
}

#[test]
fn the_first_matching_rewrite_changes_the_repository_only() {
    let registries = parse(FILE);
    let rewrite = |image| registries.rewrite(&Reference::parse(image)).map(|name| name.to_string());
    assert_eq!(rewrite("a.example/team/web-ui:1").unwrap(), "mirror-1.skiff.invalid/copy/web-ui:1");
    assert_eq!(rewrite("a.example/web@sha256:ab").unwrap(), "mirror-1.skiff.invalid/other/web@sha256:ab");
    assert_eq!(rewrite("b.example/team/web"), None);
}

#[test]
fn stale_files_are_removed_and_those_of_users_kept() {
    let dir = tempfile::tempdir().unwrap();
    let own = dir.path().join("b.example/hosts.toml");
    parse(FILE).write_hosts(dir.path()).unwrap();
    std::fs::write(&own, "mine").unwrap();
    for file in [FILE, "# empty\n"] {
        parse(file).write_hosts(dir.path()).unwrap();
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1);
    assert_eq!(std::fs::read_to_string(own).unwrap(), "mine");
}

#[test]
fn credentials_keep_their_spelling_through_anchors_and_merge_keys() {
    let file = "configs:\n  a.test: &a\n    auth: {username: 1.10, password: 0x1F}\n  b.test:\n    <<: *a\n---\n";
    let expected = "\"b.test\".auth]\n  username = \"1.10\"\n  password = \"0x1F\"\n";
    assert!(parse(file).credentials().ends_with(expected));
}

#[test]
fn what_k3s_skips_is_a_warning_with_its_line() {
    for (file, cause) in [
        ("mirrors:\n  a: {endpoints: [b]}", "unknown key 'endpoints'; did you mean 'endpoint'?"),
        ("mirrors:\n  '..': {}", "invalid address"),
        ("mirrors:\n  a: {endpoint: ['https://me:secret@b']}", "contains credentials"),
        ("mirrors:\n  a: {rewrite: {'(': b}}", "not a regular expression"),
        ("configs:\n  a: {tls: {key_file: k}}", "requires cert_file"),
        ("mirrors: {}\n---\nconfigs: {}", "after the first YAML document"),
    ] {
        let mut warnings = Vec::new();
        Registries::parse(file, false, &mut warnings).unwrap();
        assert!(matches!(&warnings[..], [one] if one.line == 2 && one.message.contains(cause)), "{warnings:?}");
    }
}

#[test]
fn an_invalid_mirror_is_an_error_if_only_mirrors_may_be_used() {
    let error = Registries::parse("mirrors:\n  a: {endpoint: ['ftp://b']}", true, &mut Vec::new()).unwrap_err();
    assert!(error.to_string().starts_with("line 2: invalid address"), "{error}");
}

#[test]
fn printed_registries_have_no_credentials() {
    assert_eq!(format!("{:?}", parse(FILE)), r#"Registries { mirrors: ["*", "a.example", "b.example"], .. }"#);
}
