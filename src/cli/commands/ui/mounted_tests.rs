//! `skiff ui` with a home directory and a browser of the test's own.

use std::os::unix::fs::PermissionsExt;

use super::*;
use skiff_base::test_mounts::{tmpfs, with_own_mounts};

const BROWSER: &str = r#"#!/bin/sh
{ echo "$# $(stat -c %a "$1")"; cat "$1"; } >/usr/local/bin/seen
echo "$1" >/usr/local/bin/argument
"#;

#[test]
fn the_browser_gets_the_token_in_a_private_file_that_is_removed() {
    with_own_mounts(|_| {
        let bin = Path::new("/usr/local/bin");
        tmpfs(bin, "size=1m");
        fs::write(bin.join("xdg-open"), BROWSER).unwrap();
        fs::set_permissions(bin.join("xdg-open"), fs::Permissions::from_mode(0o755)).unwrap();

        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(open_browser(r#"https://a.test/#token=sesame"><b>&"#)).unwrap();

        let page = r#"<!doctype html><meta http-equiv="refresh" content="0;url=https://a.test/#token=sesame&quot;&gt;&lt;b&gt;&amp;">"#;
        assert_eq!(fs::read_to_string(bin.join("seen")).unwrap(), format!("1 600\n{page}"));
        let file = fs::read_to_string(bin.join("argument")).unwrap();
        assert!(!file.contains("sesame") && !Path::new(file.trim()).exists(), "{file}");
    });
}

#[test]
fn the_kubeconfig_of_kubectl_comes_before_that_of_the_server() {
    with_own_mounts(|_| {
        let home = skiff_base::home::directory().unwrap();
        tmpfs(&home, "size=1m");
        assert_eq!(default_kubeconfig(), Path::new(skiff_config::KUBECONFIG_FILE));

        fs::create_dir(home.join(".kube")).unwrap();
        fs::write(home.join(".kube/config"), "").unwrap();
        assert_eq!(default_kubeconfig(), home.join(".kube/config"));
    });
}
