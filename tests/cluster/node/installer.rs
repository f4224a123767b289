//! `install.sh`, copied to a folder of its own, with a program that installs itself as skiff does, and records how it
//! was started.
//!
//! Every test installs a service with its own name and removes it again.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Records its arguments and environment in the data directory.
const PROGRAM: &str = r#"#!/bin/sh
case $1 in --version | version) exit ;; install | uninstall) exec REAL "$@" ;; esac
printf '%s\0' "$@" >"$SKIFF_DATA_DIR/arguments"
env -0 >"$SKIFF_DATA_DIR/environment"
"#;

const ARGUMENTS: &[&str] = &[
    "server", "--a=x  y", "", "$HOME", "${HOME}", "$$", "%h", "100%", "it's", "\"q\"", r"b\s\\", "#c", ";", "*",
    "`id`", "~", " é\t",
];

const VARIABLES: &[(&str, &str)] = &[
    ("SKIFF_S3_SECRET_KEY", r#" a'b"c  $HOME `id` %h \ \\n # é ; & ! "#),
    ("SKIFF_EMPTY", ""),
    ("HTTP_PROXY", "http://me:p%40$s@proxy:3128/"),
    ("no_proxy", "10.0.0.0/8,.example"),
    ("ALL_PROXY", "socks5://proxy"),
    ("CONTAINERD_HTTPS_PROXY", "http://other:3128"),
];

struct Installation {
    dir: tempfile::TempDir,
    name: &'static str,
    /// What runs the script.
    shell: &'static str,
    /// One at a time: uninstalling removes an empty `/etc/skiff` that another test may have just created.
    _turn: fs::File,
}

impl Installation {
    fn new(name: &'static str, shell: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let turn = fs::File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh")).unwrap();
        turn.lock().unwrap();
        let it = Self { dir, name, shell, _turn: turn };
        for folder in ["data dir", "bin", "units"] {
            fs::create_dir(it.path(folder)).unwrap();
        }
        it.program("skiff", &PROGRAM.replace("REAL", skiff_harness::binary()));
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("install.sh"), it.path("install.sh")).unwrap();
        it
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn program(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs `script` with the installer's variables, in a mount namespace whose /run has `folder`.
    fn run(&self, folder: &str, script: &Path, args: &[&str], variables: &[(&str, &str)]) -> Output {
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap());
        let inner = format!("mount -t tmpfs none /run && mkdir -p /run/{folder} && exec {} \"$@\"", self.shell);
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &inner, "sh"]).arg(script).args(args);
        command.env("PATH", path).env("SKIFF_INSTALL_NAME", self.name).env("SKIFF_DATA_DIR", self.path("data dir"));
        command.env("SKIFF_INSTALL_BIN_DIR", self.path("bin")).env("SKIFF_INSTALL_SYSTEMD_DIR", self.path("units"));
        command.env("SKIFF_INSTALL_SKIP_PACKAGES", "true").env("SKIFF_INSTALL_SKIP_START", "true");
        command.env("SKIFF_INSTALL_SKIP_K3S", "true").envs(variables.iter().copied()).output().unwrap()
    }

    fn install(&self, folder: &str, args: &[&str]) {
        let output = self.run(folder, &self.path("install.sh"), args, VARIABLES);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Starts what the installer left for init systems without a syntax of their own, and looks at what arrived.
    fn check_start(&self) {
        let runner = format!("/etc/skiff/{}.run", self.name);
        let status = Command::new(runner).env_clear().env("PATH", std::env::var("PATH").unwrap()).status().unwrap();
        assert!(status.success());
        let records = |name: &str| fs::read_to_string(self.path("data dir").join(name)).unwrap();
        let arguments = records("arguments");
        assert_eq!(arguments.split_terminator('\0').collect::<Vec<_>>(), ARGUMENTS);
        let environment = records("environment");
        for (name, value) in VARIABLES {
            let line = format!("{name}={value}");
            assert!(environment.split('\0').any(|there| there == line), "{line} in {environment}");
        }
        assert!(!environment.contains("SKIFF_INSTALL_"));
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        let script = self.path("bin").join("skiff-uninstall.sh");
        let _ = Command::new("unshare").args([OsStr::new("--mount"), script.as_os_str(), OsStr::new("--yes")]).output();
    }
}

#[test]
fn arguments_and_variables_arrive_as_given_without_an_init_system() {
    for shell in ["dash", "busybox sh"] {
        let it = Installation::new("skiff-test-none", shell);
        it.install("none", ARGUMENTS);
        it.check_start();
    }
}

#[test]
fn openrc_starts_the_program_with_the_arguments_and_variables_given() {
    let it = Installation::new("skiff-test-openrc", "sh");
    for program in ["openrc-run", "rc-service", "rc-update"] {
        it.program(program, "#!/bin/sh\n");
    }
    it.install("none", ARGUMENTS);
    let service = fs::read_to_string("/etc/init.d/skiff-test-openrc").unwrap();
    assert!(service.contains("\ncommand=\"/etc/skiff/skiff-test-openrc.run\"\n"), "{service}");
    it.check_start();
}

/// systemd 257 was seen to give the program what is expected of these lines.
#[test]
fn the_unit_is_written_without_any_other_file_and_escapes_what_systemd_expands() {
    let it = Installation::new("skiff-test-systemd", "sh");
    it.program("systemctl", "#!/bin/sh\n");
    it.install("systemd/system", ARGUMENTS);
    let unit = fs::read_to_string(it.path("units/skiff-test-systemd.service")).unwrap();
    let start = unit.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
    let arguments = start.split_once("/bin/skiff ").unwrap().1;
    let expected = r##"server "--a=x  y" "" "$$HOME" "$${HOME}" "$$$$" "%%h" "100%%" "it's" "\"q\"" "b\\s\\\\" "#c" ";" "*" "`id`" "~" " é"##;
    assert_eq!(arguments, format!("{expected}\t\""));
    let environment = fs::read_to_string("/etc/skiff/skiff-test-systemd.env").unwrap();
    assert!(
        environment.contains(r#"SKIFF_S3_SECRET_KEY=" a'b\"c  \$HOME \`id\` %h \\ \\\\n # é ; & ! ""#),
        "{environment}"
    );
}

#[test]
fn an_upgrade_keeps_the_edited_command_of_a_unit() {
    let it = Installation::new("skiff-test-edited", "sh");
    it.program("systemctl", "#!/bin/sh\n");
    it.install("systemd/system", ARGUMENTS);
    let path = it.path("units/skiff-test-edited.service");
    let unit = fs::read_to_string(&path).unwrap();
    fs::write(&path, unit.replace("/skiff server ", "/skiff server\\\n--node-name %H ")).unwrap();

    let output = it.run("systemd/system", &it.path("install.sh"), &[], &[]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(fs::read_to_string(&path).unwrap(), unit.replace("/skiff server ", "/skiff server --node-name %H "));
}

#[test]
fn words_in_one_variable_are_split_as_by_a_shell_but_not_expanded() {
    let it = Installation::new("skiff-test-words", "sh");
    let words = "server '--a=x  y' '' $HOME \"${HOME}\" \\\n '$$' %h 100% it\\'s \"\\\"q\\\"\" 'b\\s\\\\' #c ; * `id` ~ \" é\t\"";
    let variables = [VARIABLES, &[("SKIFF_INSTALL_EXEC", words)]].concat();
    let output = it.run("none", &it.path("install.sh"), &[], &variables);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    it.check_start();
}

#[test]
fn what_no_init_system_can_pass_on_is_refused_by_name() {
    let it = Installation::new("skiff-test-refused", "sh");
    for (args, variable, told) in [
        (&["server"][..], ("SKIFF_S3_REGION", "a\nSKIFF_X=b"), "SKIFF_S3_REGION contains a line break"),
        (&["server", "--tls-san", "a\n"], ("A", ""), "the value of --tls-san contains a line break"),
        (&["server", "--help"], ("A", ""), "`skiff server --help` and"),
        (&[], ("SKIFF_INSTALL_EXEC", "--a 'b"), "SKIFF_INSTALL_EXEC: a quote is not closed"),
    ] {
        let output = it.run("none", &it.path("install.sh"), args, &[variable]);
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && errors.contains(told), "{errors}");
        assert!(!it.path("bin/skiff").exists());
    }
}

#[test]
fn the_uninstaller_removes_nothing_through_a_mount_point() {
    for shell in ["dash", "busybox sh"] {
        let it = Installation::new("skiff-test-mounts", shell);
        it.install("none", &["server"]);
        for dir in ["nas", "data dir/storage/pvc-01234567-89ab-c/my [nas]", "data dir/storage/..removed-1"] {
            fs::create_dir_all(it.path(dir)).unwrap();
            fs::write(it.path(dir).join("file"), "").unwrap();
        }

        let script =
            r#"mount --bind nas "data dir/storage/pvc-01234567-89ab-c/my [nas]" && $0 bin/skiff-uninstall.sh --yes"#;
        let mut command = Command::new("unshare");
        let output = command.args(["--mount", "sh", "-c", script, shell]).current_dir(it.dir.path()).output().unwrap();

        assert!(String::from_utf8_lossy(&output.stdout).contains("my [nas]: a file system is mounted"), "{output:?}");
        assert!(it.path("nas/file").exists() && !it.path("data dir/storage/..removed-1").exists());
    }
}
