//! Migration and certificates. The scenarios are in `tests/api/migrate`: in Python, SQLite and OpenSSL write the input and
//! verify the output, independently of skiff's own code.

use std::process::Command;

use skiff_harness::binary;

fn run(script: &str, scenario: &str) {
    let script = format!("{}/tests/api/migrate/{script}", env!("CARGO_MANIFEST_DIR"));
    let done = Command::new("python3").args(["-B", &script, scenario]).env("SKIFF_BINARY", binary()).output();
    let done = done.expect("python3 starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&[done.stdout, done.stderr].concat()));
}

macro_rules! scenarios {
    ($script:literal: $($name:ident,)*) => {$(
        #[test]
        fn $name() {
            run($script, stringify!($name));
        }
    )*};
}

scenarios! { "migration.py":
    k3s_with_sqlite,
    kubeadm_with_etcd,
    k0s_with_all_encryption_providers,
    bad_sources_and_targets_are_refused,
}

scenarios! { "k3s.py":
    images_are_carried_over,
    progress_stays_out_of_the_report,
    workloads_that_would_not_run_are_named,
    the_ingress_takes_over_from_the_traefik_of_k3s,
    settings_with_which_the_server_would_not_start_are_refused,
    new_volumes_leave_the_directory_of_k3s,
    a_lost_write_ahead_log_is_noticed,
}

scenarios! { "certificates.py":
    certificates_rotate_while_the_server_runs,
    a_cluster_uses_the_cas_of_its_user,
    cas_rotate_one_server_at_a_time,
    cas_rotate_with_the_state_in_etcd,
}
