//! A disposable machine for `install.sh`: its own processes, network, `/etc`, `/run` and logs, and a web server.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use skiff_harness::binary;
use skiff_harness::command::printed;

/// Process 1. When its input ends, all processes of the machine end.
const INIT: &str = r#"set -e
mkdir etc bin site tools
cp -a /etc/alternatives /etc/passwd /etc/group etc/
mount --bind etc /etc
for dir in /run /var/log /var/cache /var/lib/skiff; do [ ! -d $dir ] || mount -t tmpfs none $dir; done
ip link set lo up
"$(command -v busybox)" --install -s tools
for tool in curl openssl busybox; do ln -sf "$(command -v $tool)" tools/; done
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key
touch fault
python3 "$SOURCES/tests/cluster/node/releases/web.py" 2>web.log &
cat >/dev/null; exit
"#;

/// Shell functions of the tests.
const PRELUDE: &str = r#"set -e
exec 2>&1
cd "$ROOT"
arch=$(uname -m) url=http://127.0.0.1:8000
export SKIFF_INSTALL_NAME=skiff-test SKIFF_INSTALL_BIN_DIR=$ROOT/bin SKIFF_DATA_DIR=$ROOT/data SKIFF_INSTALL_SKIP_PACKAGES=true
# A stand-in for skiff of version $1 with the subcommand $2, which leaves its installation to the real one. Version v0
# exits instead of becoming ready.
program() {
    cat >"$1" <<END
#!/bin/sh
case "\$*" in
--version) echo skiff $1 ;;
"${2:-none} --help" | check*) ;;
install* | upgrade* | rollback* | killall* | uninstall*) exec $REAL "\$@" ;;
"server --help" | "agent --help") echo --ready-file ;;
server* | agent*) [ $1 != v0 ] && echo "$1 \$*" >$ROOT/running && touch "\$SKIFF_READY_FILE" && exec sleep 1000 ;;
*) exit 2 ;;
esac
exit
END
    seq -f '# %g' 20000 >>"$1"
}
release() {
    program "$1"
    binary=$1; shift
    SOURCE_DATE_EPOCH=1 CARGO_NET_OFFLINE=true "$SOURCES/release.sh" --binary "$arch=$binary" --url $url --key key --out site "$@"
}
# Publishes a stand-in of version $1 as release 927ee4ad would: it cannot install itself, and comes with that installer.
old_release() {
    program "$1"; sed -i '/^install/d' "$1"
    mkdir -p site/$1; cp "$1" site/$1/skiff-$arch
    key=$(openssl pkey -in key -pubout -outform DER | base64 -w 0)
    sed "s|^release_url=''|release_url='$url'|; s|^release_key=''|release_key='$key'|" "$SOURCES/tests/compat/927ee4ad/install.sh" >site/$1/install.sh
    (cd site/$1; sha256sum * >../sums; mv ../sums sha256sum.txt; openssl dgst -sha256 -sign ../../key -out sha256sum.txt.sig sha256sum.txt)
}
# Puts a stand-in of version $1 in place of the installed binary, as the installer of that version would have.
pretend() { program "$1"; chmod +x "$1"; cp "$1" bin/next; mv bin/next bin/skiff; }
# Runs a script with nothing but BusyBox, curl and openssl.
bare() { PATH=$ROOT/tools busybox sh "$@"; }
install() { binary=$1; shift; SKIFF_INSTALL_BINARY=$binary bare "$SOURCES/install.sh" "$@"; }
"#;

pub struct Machine {
    dir: tempfile::TempDir,
    init: Child,
}

impl Machine {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "sh", "-c", INIT]);
        command.current_dir(&dir).env("SOURCES", env!("CARGO_MANIFEST_DIR"));
        let mut init = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(init.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "listening\n", "these tests create namespaces: run them as root");
        Self { dir, init }
    }

    /// The output of a script that must succeed.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (is_success, output) = self.execute(script);
        assert!(is_success, "{script}\n{output}");
        output
    }

    /// Runs a script that must fail with `cause` in its last line.
    #[track_caller]
    pub fn fails(&self, script: &str, cause: &str) {
        let (is_success, output) = self.execute(script);
        assert!(!is_success && output.lines().last().is_some_and(|line| line.contains(cause)), "{script}\n{output}");
    }

    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.path().join(file)).unwrap().trim_end().to_owned()
    }

    /// The files in the places that an installation writes to.
    pub fn installed_files(&self) -> String {
        self.run(
            "find bin /run /var/log /var/cache -mindepth 1 ! -path '/run/mount*'; ls -d data /etc/skiff 2>&- || true",
        )
    }

    fn execute(&self, script: &str) -> (bool, String) {
        let mut command = Command::new("nsenter");
        for (flag, file) in [("mount", "mnt"), ("net", "net"), ("pid", "pid_for_children")] {
            command.arg(format!("--{flag}=/proc/{}/ns/{file}", self.init.id()));
        }
        let is_inherited =
            |name: &str| ["PATH", "HOME", "CARGO_", "RUSTUP_"].iter().any(|start| name.starts_with(start));
        command.env_clear().envs(std::env::vars().filter(|(name, _)| is_inherited(name)));
        command.env("ROOT", self.dir.path()).env("SOURCES", env!("CARGO_MANIFEST_DIR"));
        command.env("REAL", binary());
        let output = command.args(["bash", "-c", &format!("{PRELUDE}{script}")]).output().unwrap();
        let text = printed(&output).trim_end().to_owned();
        (output.status.success(), text)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Closes the input first.
        let _ = self.init.wait();
    }
}
