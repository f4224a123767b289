# shellcheck shell=bash
# Installs what the tests need, if it is missing. tests/run.sh sources this file at the top of the repository.

# Debian leaves these out of the PATH of ordinary users.
export PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin

# PACKAGE:PROGRAM, or one name for both.
# shellcheck disable=SC2034 # tests/run.sh uses them.
{
  build_packages=(gcc:cc libc6-dev:cc make protobuf-compiler:protoc jq python3)
  quick_packages=(e2fsprogs:mkfs.ext4 rsync)
  test_packages=(containerd runc nftables:nft iproute2:ip iputils-ping:ping procps:ps busybox-static:busybox docker-registry curl openssl
    kubernetes-client:kubectl etcd-server:etcd xz-utils:xz zstd e2fsprogs:mkfs.ext4 tinyproxy-bin:tinyproxy git
    patchelf binutils:readelf rpm:rpmbuild libdeflate-tools:libdeflate-gzip restic rsync sudo faketime python3-venv)
  copies_packages=(attr:setfattr acl:setfacl xfsprogs:mkfs.xfs btrfs-progs:mkfs.btrfs)
  acme_packages=(pebble bind9:/usr/sbin/named bind9-dnsutils:dig)
  lint_packages=(python3-venv)
}

# Prints the path of the program $1. The links that an installed skiff or k3s has made under such names as kubectl do not count.
stock_program() {
  local path
  while read -r path; do
    [[ $(readlink "$path") =~ (^|/)(skiff|k3s)$ ]] || { echo "$path"; return; }
  done < <(type -ap "$1")
  false
}

is_installed() {
  case $1 in
  python3-venv) python3 -c 'import ensurepip' 2>/dev/null ;;
  # Test images hold this program without libraries.
  busybox-static:*) command -v busybox >/dev/null && ! ldd "$(command -v busybox)" >/dev/null 2>&1 ;;
  *) stock_program "${1#*:}" >/dev/null ;;
  esac
}

# Prints why the entry $1 counts as missing although its program exists.
explain_missing() {
  if [[ $1 = busybox-static:* ]] && command -v busybox >/dev/null; then
    echo "$(command -v busybox) is linked dynamically, and so cannot run in the test images, which need a static BusyBox" >&2
  fi
}

# Prints the links by which systemd and SysV init start services at boot.
boot_links() { find /etc/systemd/{system,user} /etc/rc?.d -type l ! -lname /dev/null ! -name 'K[0-9]*' 2>/dev/null | sort; }

# Disables the services that are not in $1, an earlier output of boot_links. Debian keeps them disabled when it upgrades them.
disable_new_services() {
  local link
  comm -13 <(echo "$1") <(boot_links) | while read -r link; do
    case $link in
    /etc/rc?.d/*) [ ! -L "$link" ] || update-rc.d "${link##*/S[0-9][0-9]}" disable >/dev/null 2>&1 ;;
    *) rm -f "$link" ;;
    esac
  done
}

install_packages() (
  missing=()
  for entry in "$@"; do is_installed "$entry" || { explain_missing "$entry"; missing+=("${entry%:*}"); }; done
  [ ${#missing[@]} -gt 0 ] || return 0

  command -v apt-get >/dev/null || { echo "install what Debian has in these packages: ${missing[*]}" >&2; return 1; }
  [ "$(id -u)" = 0 ] || { echo "packages are missing; run: sudo apt-get install ${missing[*]}" >&2; return 1; }
  echo "installing ${missing[*]}"
  # The tests start their own services, so packages must not, neither now nor at the next boot.
  enabled=$(boot_links) policy=/usr/sbin/policy-rc.d
  [ ! -e $policy ] || policy=''
  trap 'trap "" INT TERM HUP; rm -f $policy; disable_new_services "$enabled"' EXIT
  trap 'exit 1' INT TERM HUP
  [ -z "$policy" ] || { printf '#!/bin/sh\nexit 101\n' >$policy && chmod +x $policy; }

  apt=(env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y -qq --no-install-recommends "${missing[@]}")
  apt-get update -qq
  "${apt[@]}" --download-only >/dev/null || return
  # Ctrl-C must not reach dpkg. It would leave packages half installed, and whoever completes them would enable their services.
  setsid --wait "${apt[@]}" </dev/null >/dev/null || return

  for entry in "$@"; do
    is_installed "$entry" || { explain_missing "$entry"; echo "${entry%:*} is installed, but PATH does not lead to its program" >&2; return 1; }
  done
)

# moto, an S3 server that verifies signatures.
install_moto() {
  python3 -c 'import moto.server, flask_cors' 2>/dev/null || [ -x target/moto/bin/moto_server ] && return 0
  # Python compiles the few modules that are used.
  python3 -m venv target/moto && target/moto/bin/pip install --quiet --no-compile 'moto[s3]==5.2.7' flask flask-cors
}

# The official Kubernetes client for Python.
install_python_client() {
  target/client/bin/python3 -c 'import kubernetes' 2>/dev/null && return 0
  python3 -m venv target/client && target/client/bin/pip install --quiet --no-compile 'kubernetes==37.0.3'
}

# Debian's package is too old.
has_node() {
  local major_min=26
  [ "$(node -p 'parseInt(process.versions.node)' 2>/dev/null)" -ge $major_min ] 2>/dev/null ||
    { echo "install Node.js $major_min or later, with npm" >&2; false; }
}

# Chromium, and what drives it.
install_browser() {
  has_node && install_packages chromium || return 1
  [ -d target/browser/node_modules/playwright-core ] ||
    npm install --silent --no-audit --no-fund --prefix target/browser playwright-core@1.66.1 >/dev/null
}

# The checks need a newer kubectl than Debian's.
install_current_kubectl() {
  local minor minor_min=34 dir=$PWD/target/kubectl
  export PATH=$dir/bin:$PATH
  minor=$("${KUBECTL:-$(stock_program kubectl)}" version --client -o json 2>/dev/null | jq -r .clientVersion.minor | tr -cd 0-9)
  [ "${minor:-0}" -lt $minor_min ] || return 0

  echo "installing kubectl"
  if command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$dir" --channel conda-forge "kubernetes-client>=1.$minor_min"
  else
    curl -fsSL --create-dirs -o "$dir/download" "https://dl.k8s.io/release/v1.36.0/bin/linux/$(dpkg --print-architecture)/kubectl" &&
      install -D "$dir/download" "$dir/bin/kubectl"
  fi
}

# install_from_conda PROGRAM PACKAGE: for a program that Debian lacks.
install_from_conda() {
  local dir=$PWD/target/$1
  export PATH=$dir/bin:$PATH
  ! command -v "$1" >/dev/null || return 0

  command -v micromamba >/dev/null || { echo "the checks need $1 in PATH, or micromamba to install it" >&2; return 1; }
  echo "installing $1"
  micromamba create --quiet --yes --prefix "$dir" --channel conda-forge "$2"
}

# The release that may run beside this version, and the one before it, whose nodes are refused.
previous_release=5276e678
refused_release=fe143239

has_commit() { git -c safe.directory="$PWD" cat-file -e "$1^{commit}" 2>/dev/null; }

# build_release COMMIT PROFILE VARIABLE: builds that commit's binary, unless it exists, and prints its path. PROFILE is debug or release.
build_release() (
  build_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")
  built=$build_dir/$1/$2/skiff
  [ ! -x "$built" ] || { echo "$built"; exit; }

  has_commit "$1" || {
    echo "this checkout lacks the commit $1 of an earlier release. In a shallow clone, run 'git fetch --unshallow'." \
      "Without the history, name the binary of that release in $3." >&2
    exit 1
  }

  echo "building the release $1" >&2
  # Outside of the repository, whose workspace and Cargo settings would apply to it.
  sources=$(mktemp -d) || exit
  trap 'rm -rf "$sources"' EXIT
  git -c safe.directory="$PWD" archive "$1" | tar -x -C "$sources" && cd "$sources" || exit

  # `cargo binary` resolves the features as the tests do, and so reuses their compiled dependencies.
  arguments=(binary)
  [ "$2" = debug ] || arguments=(build --release --bin skiff)
  # Cargo keeps workspace crates that go through a wrapper apart, so those of this checkout are neither replaced nor reused.
  CARGO_BUILD_BUILD_DIR=$build_dir CARGO_TARGET_DIR=$build_dir/$1 RUSTC_WORKSPACE_WRAPPER=/usr/bin/env CARGO_INCREMENTAL=0 \
    nice -n 19 cargo "${arguments[@]}" --quiet --locked >&2 && echo "$built"
)

# build_old_release PROFILE: sets SKIFF_OLD_BINARY, unless it is set.
build_old_release() {
  [ -n "${SKIFF_OLD_BINARY:-}" ] || SKIFF_OLD_BINARY=$(build_release $previous_release "$1" SKIFF_OLD_BINARY) || return
  SKIFF_OLD_BINARY=$(realpath -e "$SKIFF_OLD_BINARY") && export SKIFF_OLD_BINARY
}

# Sets SKIFF_REFUSED_BINARY, unless it is set.
build_refused_release() {
  [ -n "${SKIFF_REFUSED_BINARY:-}" ] || SKIFF_REFUSED_BINARY=$(build_release $refused_release debug SKIFF_REFUSED_BINARY) || return
  SKIFF_REFUSED_BINARY=$(realpath -e "$SKIFF_REFUSED_BINARY") && export SKIFF_REFUSED_BINARY
}

# Sets SKIFF_RUNTIME_ROOT, unless it is set, to the programs that a release embeds.
fetch_runtime() {
  [ -z "${SKIFF_RUNTIME_ROOT:-}" ] || return 0
  export SKIFF_RUNTIME_ROOT=$PWD/target/runtime
  [ ! -d "$SKIFF_RUNTIME_ROOT" ] || return 0
  install_packages mmdebstrap && rm -rf target/runtime.new && tools/runtime-root.sh "$(uname -m)" target/runtime.new &&
    mv target/runtime.new "$SKIFF_RUNTIME_ROOT"
}
