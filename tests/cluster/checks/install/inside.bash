# shellcheck shell=sh
# Functions for the scripts that run on a machine, with the shell of BusyBox.
booted() { mkdir -p /run/systemd/system; }
is() { printf 'CASE\t%s\t%s\t%s\n' "$1" "$2" "$(printf %s "${3:-}" | tr '\n' ' ')"; }   # is NAME PATTERN SEEN
soon() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 0.25; done; return 1; }
said() { "$@" >/tmp/said 2>&1; echo "$? $(tail -n 1 /tmp/said)"; cat /tmp/said >&2; }   # the exit code and the last line
files() { find "$@" ! -type d 2>/dev/null | sort | xargs; }
put() { for file in "$@"; do mkdir -p "${file%/*}"; echo mine >"$file"; done; }

k() { /new/skiff kubectl --kubeconfig /root/kc "$@"; }
mark() { soon k get serviceaccount default && k create configmap mine; }
marked() { soon k get serviceaccount default && k get configmap mine -o name; }

# version NAME [CODE]: makes /new/NAME, another version of skiff, which runs the shell code before a server or an agent starts.
version() {
  cat >"/new/$1" <<END
#!/bin/sh
case "\$*" in --version) echo skiff $1; exit ;; *--help) ;; server* | agent*) ${2:-:} ;; esac
exec /new/skiff "\$@"
END
  chmod +x "/new/$1"
}
# install_version NAME [ARGUMENT]...
install_version() { name=$1; shift; SKIFF_INSTALL_BINARY=/new/$name /new/skiff install "$@"; }
