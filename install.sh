#!/bin/sh
# Downloads and verifies skiff, or builds it, and lets it install itself as a service with `skiff install`.
#
#   ./install.sh                       install a server with its node: a complete cluster
#   ./install.sh server --tls-san x    with arguments
#   SKIFF_URL=https://first:6443 SKIFF_TOKEN=... ./install.sh     install an agent that joins a server
#   curl -sfL URL/install.sh | sh -    download and install a release; arguments follow `sh -s -`
#   skiff-install.sh                   on an installed machine: upgrade from the address that it was installed from
#   skiff-install.sh rollback          return to the binary and settings before the last upgrade
#   ./install.sh build                 build the static binary and print its path
#
# Run it again to upgrade in place. Without arguments it keeps the installed role, arguments and variables; with arguments
# it replaces them. Containers keep running. Unless the same cluster is ready afterwards, the previous binary and settings
# are restored.
#
# Variables:
#   SKIFF_INSTALL_BINARY        binary to install (default: ./skiff or a bundle beside this script, else a build from
#                               source in a checkout, else a download)
#   SKIFF_INSTALL_BUNDLE        offline bundle to install
#   SKIFF_INSTALL_URL           address of the releases (default: the one that this script was released with)
#   SKIFF_INSTALL_VERSION       version to download (default: that of the channel, unless it is older than the installed one)
#   SKIFF_INSTALL_CHANNEL       channel to download (default: stable)
#   SKIFF_INSTALL_PUBLIC_KEY    PEM file that verifies releases (default: the key that this script was released with)
#   SKIFF_INSTALL_SKIP_SIGNATURE "true": verify only the checksum
#   SKIFF_INSTALL_SKIP_DOWNLOAD "true": keep the installed binary
#   SKIFF_INSTALL_SKIP_K3S      "true": ignore the variables and configuration files of k3s
#   SKIFF_INSTALL_BIN_DIR       directory of the binary (default: /usr/local/bin)
#   SKIFF_INSTALL_SKIP_PACKAGES "true": install neither build tools, nor containerd, crun, runc and nftables for a binary without them
#   SKIFF_BUILD_*               settings of a build from source: see build.sh
#   CARGO_BUILD_JOBS            compilers at once (default: one for each core, as far as the memory allows)
#   RUSTUP_DIST_SERVER          mirror for the toolchain that a build downloads if Rust is missing or too old
# `skiff install --help` lists the variables of the installation itself, and those that the service keeps.
set -eu

# release.sh sets these in its copy: the address of the releases, and their public key as DER in base64.
release_url=''
release_key=''

say() { printf '[skiff] %s\n' "$*"; }
fail() { printf '[skiff] error: %s\n' "$(without_password "$*")" >&2; exit 1; }
is_true() { [ "${1:-}" = true ] || [ "${1:-}" = 1 ]; }
have() { command -v "$1" >/dev/null 2>&1; }
is_piped() { case ${0##*/} in sh | ash | dash | bash | zsh | ksh) ;; *) return 1 ;; esac; }

# Prints $1 without the user and password of SKIFF_INSTALL_URL, or of any other address.
without_password() {
    text=$1 login=${SKIFF_INSTALL_URL:-}
    login=${login#*://}
    case $login in *@*)
        login=${login%@*}@
        while [ "${text#*"$login"}" != "$text" ]; do text=${text%%"$login"*}${text#*"$login"}; done ;;
    esac
    printf '%s\n' "$text" | sed 's|://[^ /]*@|://|g'
}

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
# Keeps an interrupted download for the next run.
cache_dir=/var/cache/skiff-install

check_machine() {
    [ "$(id -u)" = 0 ] || fail "must run as root (sudo ./install.sh)"
    [ "$(uname -s)" = Linux ] || fail "only Linux is supported"
    case "$(uname -m)" in
    x86_64) arch=x86_64 ;;
    aarch64 | arm64) arch=aarch64 ;;
    armv7* | armv8l) arch=armv7 ;;
    *) fail "unsupported architecture $(uname -m); x86_64, aarch64 and armv7 are supported" ;;
    esac

    bin_dir=${SKIFF_INSTALL_BIN_DIR:-} keeps_binary=${SKIFF_INSTALL_SKIP_DOWNLOAD:-}
    if accepts_k3s_variables; then
        bin_dir=${bin_dir:-${INSTALL_K3S_BIN_DIR:-}} keeps_binary=${keeps_binary:-${INSTALL_K3S_SKIP_DOWNLOAD:-}}
    fi
    if [ -z "$bin_dir" ] && [ ! -f /usr/local/bin/skiff ] && have skiff-uninstall.sh; then
        bin_dir=$(dirname "$(command -v skiff-uninstall.sh)")
    fi
    bin_dir=${bin_dir:-/usr/local/bin}
}

# As `skiff install` decides it: not over an installation that was made without them.
accepts_k3s_variables() {
    ! is_true "${SKIFF_INSTALL_SKIP_K3S:-}" || return 1
    for file in /etc/skiff/*.env; do
        [ ! -f "$file" ] || grep -qs '^# Installed with the variables of k3s' "$file" || return 1
    done
}

# Runs the command after $1 and $2. If it fails, ends with one line: the operation $1, the cause, and the next step $2.
attempt() {
    operation=$1 advice=$2
    shift 2
    cause=$("$@" 2>&1) || fail "cannot $operation: $(printf '%s\n' "$cause" | sed -n '/./{s/.*: //p;q;}'); $advice"
}

# Downloads are verified in a directory beside the binary, where programs may run and need not be copied again.
begin_staging() {
    staging=$bin_dir/.skiff/download-$$
    # The installed service may be elsewhere, which `skiff install` finds out.
    mkdir -p "$bin_dir/.skiff" 2>/dev/null || staging=$cache_dir/download-$$
    for stale in "${staging%-*}"-*; do [ -d "/proc/${stale##*-}" ] || rm -rf "$stale"; done

    trap 'rm -rf "$staging"; rmdir "$bin_dir/.skiff" "$cache_dir" 2>/dev/null || true' EXIT
    trap 'exit 1' HUP INT TERM
    space_advice="free some space, or set SKIFF_INSTALL_BIN_DIR to a writable directory such as /opt/bin"
    attempt "write to ${staging%/*}" "$space_advice" mkdir -p "$staging"
    chmod 0700 "$staging"
}

# Required programs and the packages that contain them: program, Debian, Alpine, Fedora, openSUSE.
runtime_packages='
containerd containerd containerd containerd containerd
runc       runc       runc       runc       runc
nft        nftables   nftables   nftables   nftables
'
build_packages='
protoc     protobuf-compiler protoc    protobuf-compiler protobuf-devel
cc         gcc,libc6-dev build-base gcc   gcc
make       make       make       make       make
'

install_packages() {
    if is_true "${SKIFF_INSTALL_SKIP_PACKAGES:-}"; then return; fi
    # With an unknown package manager, what needs a missing program says so.
    if have apt-get; then column=2; elif have apk; then column=3; elif have dnf; then column=4; elif have zypper; then column=5; else return 0; fi
    missing=$(printf '%s\n' "$1" | while read -r program names; do
        [ -z "$program" ] || have "$program" || printf '%s %s\n' "$program" "$names" | awk -v c="$column" '{ gsub(",", " ", $c); print $c }'
    done)
    [ -n "$missing" ] || return 0
    # shellcheck disable=SC2086 # names of packages
    set -- $missing
    [ "$(id -u)" = 0 ] || fail "run this as root, or install these packages first: $*"
    say "installing packages: $*"
    case $column in
    2)
        apt-get update -qq || say "apt-get update has failed: trying with the lists of packages that this machine has"
        # skiff starts its own containerd; the distribution's service is not needed.
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null ;;
    3) apk add --quiet "$@" ;;
    4) dnf install -y -q "$@" ;;
    5) zypper --quiet --non-interactive install "$@" ;;
    esac
}

# Sets `binary` to the program to install.
find_binary() {
    version='' bundle='' part=''
    # A released script that is piped into a shell has no directory; files in the working directory are not trusted.
    if is_piped; then piped_url=$release_url; else piped_url=; fi
    if [ -n "${SKIFF_INSTALL_BINARY:-}" ]; then
        [ -f "$SKIFF_INSTALL_BINARY" ] || fail "SKIFF_INSTALL_BINARY: $SKIFF_INSTALL_BINARY does not exist"
        binary=$SKIFF_INSTALL_BINARY
    elif [ -n "${SKIFF_INSTALL_BUNDLE:-}" ]; then
        unpack_bundle "$SKIFF_INSTALL_BUNDLE"
    elif is_true "$keeps_binary"; then
        binary=$bin_dir/skiff
        [ -f "$binary" ] || fail "SKIFF_INSTALL_SKIP_DOWNLOAD is set, but $binary does not exist; copy it there first"
    elif [ -n "${SKIFF_INSTALL_URL:-}${SKIFF_INSTALL_VERSION:-}${SKIFF_INSTALL_CHANNEL:-}$piped_url" ]; then
        download_release
    elif [ -f "$here/skiff" ]; then
        binary=$here/skiff
        [ ! -f "$here/Cargo.toml" ] || say "installing $binary; remove that file to build from the sources instead"
    elif [ -f "$here/skiff-bundle-$arch.tar.gz" ]; then
        unpack_bundle "$here/skiff-bundle-$arch.tar.gz"
    elif [ -f "$here/Cargo.toml" ]; then
        build
    else
        download_release
    fi
}

# Puts the binary into the staging directory, and tries it.
stage_binary() {
    find_binary
    [ "$binary" = "$staging/skiff" ] || attempt "write to ${staging%/*}" "$space_advice" cp "$binary" "$staging/skiff"
    binary=$staging/skiff
    chmod 0755 "$binary"
    found=$("$binary" --version 2>/dev/null) ||
        fail "the binary does not run on this machine; check that it is built for $arch and that ${staging%/*} is not mounted noexec"
    # An old release has a valid signature too.
    [ -z "$version" ] || [ "$found" = "skiff $version" ] || fail "$release contains '$found', not $version; check the mirror"
}

# Sets `version`, and `release` to its address.
find_release() {
    url=${SKIFF_INSTALL_URL:-$release_url}
    url=${url%/}
    [ -n "$url" ] || fail "no skiff binary beside this script and no address to download one; set SKIFF_INSTALL_BINARY or SKIFF_INSTALL_URL"
    have curl || have wget || fail "downloading requires curl or wget; install one of them"
    version=${SKIFF_INSTALL_VERSION:-}
    if [ -z "$version" ]; then
        download "$url/channels/${SKIFF_INSTALL_CHANNEL:-stable}" "$staging/channel"
        version=$(head -c 100 "$staging/channel" | tr -d ' \r\n')
    fi
    version=v${version#v}
    case $version in v | *[!A-Za-z0-9.+-]*) fail "invalid version; set SKIFF_INSTALL_VERSION to one such as v1.36.2+skiff0.1.0" ;; esac
    release=$url/$(printf %s "$version" | sed 's/+/%2B/g')
}

# Whether the version $1 is older than $2: by their numbers, and a pre-release before its release.
is_older() {
    LC_ALL=C awk -v one="$1" -v other="$2" '
        function padded(text,    parts, count, at, all) {
            count = split(text, parts, /[^0-9]+/)
            for (at = 1; at <= count; at++) if (parts[at] != "") all = all sprintf("%012d", parts[at])
            return all
        }
        function rank(version,    at, kind) {
            at = index(version, "-")
            if (!at) return "v" padded(version) "."
            kind = substr(version, at + 1)
            sub(/[^A-Za-z].*/, "", kind)
            return "v" padded(substr(version, 1, at)) "-" kind " " padded(substr(version, at))
        }
        BEGIN { exit !(rank(one) < rank(other)) }'
}

# A channel may be behind this machine, or be moved back. Only who names a version asks for a downgrade.
refuse_downgrade() {
    [ -z "${SKIFF_INSTALL_VERSION:-}" ] || return 0
    installed=$("$bin_dir/skiff" --version 2>/dev/null) || return 0
    installed=${installed#skiff }
    is_older "$version" "$installed" || return 0
    fail "the channel ${SKIFF_INSTALL_CHANNEL:-stable} has $version, which is older than the installed $installed; to downgrade, set SKIFF_INSTALL_VERSION=$version"
}

download_release() {
    find_release
    refuse_downgrade
    sums=$staging/sha256sum.txt
    download "$release/sha256sum.txt" "$sums"
    if ! is_true "${SKIFF_INSTALL_SKIP_SIGNATURE:-}"; then
        [ -n "${SKIFF_INSTALL_PUBLIC_KEY:-}$release_key" ] ||
            fail "no key to verify the release with; set SKIFF_INSTALL_PUBLIC_KEY, or SKIFF_INSTALL_SKIP_SIGNATURE=true"
        download "$release/sha256sum.txt.sig" "$sums.sig"
        have openssl || install_packages 'openssl openssl openssl openssl openssl'
        verify_signature "$sums"
        # Only later upgrades need it, and a mirror may lack it.
        (download_installer) 2>/dev/null || rm -f "$staging/install.sh"
    fi

    find_checksum "$sums" "skiff-$arch"
    binary=$bin_dir/skiff part=$cache_dir/$checksum
    if has_checksum "$binary"; then say "$version is already installed"; part=''; return; fi
    say "downloading skiff $version for $arch"
    attempt "write to $cache_dir" "make it writable" mkdir -p "$cache_dir"
    find "$cache_dir" -maxdepth 1 -type f ! -name "$checksum*" -exec rm -f {} +
    has_checksum "$part" || download_binary
    has_checksum "$part" || { rm -f "$part"; fail "wrong checksum of $release/skiff-$arch; run this again, or check the mirror or proxy"; }
    binary=$staging/skiff
    attempt "write to ${staging%/*}" "$space_advice" mv "$part" "$binary"
}

# Downloads to `part`. Older releases have no compressed file, and a mirror may lack it.
download_binary() {
    if have gzip && grep -q " skiff-$arch.gz" "$sums"; then
        if cause=$( (download "$release/skiff-$arch.gz" "$part.gz") 2>&1); then
            # Only what is signed gets unpacked.
            (find_checksum "$sums" "skiff-$arch.gz"; has_checksum "$part.gz") || { rm -f "$part.gz"; return; }
            gzip -dc "$part.gz" 2>/dev/null >"$part" || { rm -f "$part" "$part.gz"; fail "no space left in $cache_dir; free some and run this again"; }
            rm "$part.gz"
            return
        fi
        case $cause in *'does not exist'*) ;; *) printf '%s\n' "$cause" >&2; exit 1 ;; esac
    fi
    download "$release/skiff-$arch" "$part"
}

download_installer() {
    find_checksum "$sums" install.sh
    download "$release/install.sh" "$staging/install.sh"
    has_checksum "$staging/install.sh"
}

# Downloads $1 to the file $2, continuing after the bytes that the file already has.
download() {
    for pause in 0 1 2; do
        sleep $pause
        cause=$(transfer "$1" "$2" 2>&1) && status=0 || status=$?
        if head -c 64 "$2" 2>/dev/null | grep -qiE '<(!doctype|html|head|meta|\?xml)'; then
            rm -f "$2"
            fail "$1 returned a web page, probably the login page of a proxy; sign in or set HTTPS_PROXY"
        fi
        [ "$status" != 0 ] || return 0
        case $cause in
        *'curl: (23)'* | *'No space left'*) rm -f "$2"; fail "no space left in ${2%/*}; free some and run this again" ;;
        *'error: 404'* | *'404 Not'* | *'ERROR 404'*) rm -f "$2"; fail "$1 does not exist; check SKIFF_INSTALL_URL, the version and the channel" ;;
        # The server cannot resume.
        *'curl: (33)'* | *'error: 416'*) rm -f "$2" ;;
        esac
    done
    [ -s "$2" ] || rm -f "$2"
    fail "cannot download $1 ($(printf '%s\n' "$cause" | head -n 1)); check the network and HTTPS_PROXY, and run this again to resume"
}

transfer() {
    # curl ignores HTTP_PROXY in upper case, and wget all upper-case names.
    export LC_ALL=C http_proxy="${http_proxy:-${HTTP_PROXY:-}}" https_proxy="${https_proxy:-${HTTPS_PROXY:-}}" no_proxy="${no_proxy:-${NO_PROXY:-}}"
    # Every user can read the arguments of a process, so an address with a password goes through the input.
    case $1 in *@*) is_secret=true ;; *) is_secret=false ;; esac
    if have curl; then
        address=$1
        set -- curl -fsSL --connect-timeout 30 --speed-limit 1 --speed-time 60 -C - -o "$2"
        $is_secret || { "$@" --url "$address"; return; }
        printf '%s\n' "$address" | sed 's/[\\"]/\\&/g; s/.*/url = "&"/' | "$@" --config -
        return
    fi

    # That of BusyBox takes no input.
    if $is_secret && wget --help 2>&1 | grep -q -e --input-file; then
        output=$(printf '%s\n' "$1" | wget -c -O "$2" -i - 2>&1) && return
    else
        output=$(wget -c -O "$2" -- "$1" 2>&1) && return
    fi
    printf '%s\n' "$output" | grep . | tail -n 1
    return 1
}

release_key_pem() { printf '%s\n' '-----BEGIN PUBLIC KEY-----' "$release_key" '-----END PUBLIC KEY-----' | fold -w 64; }

# Verifies the file $1 with $1.sig.
verify_signature() {
    have openssl || fail "verifying the signature requires openssl; install it, or set SKIFF_INSTALL_SKIP_SIGNATURE=true"
    key=${SKIFF_INSTALL_PUBLIC_KEY:-$staging/key.pem}
    release_key_pem >"$staging/key.pem"
    openssl pkey -pubin -in "$key" -noout 2>/dev/null || fail "$key is not a public key in PEM format; check SKIFF_INSTALL_PUBLIC_KEY"
    [ -f "$1.sig" ] || fail "$1.sig does not exist; copy it from the release"
    openssl dgst -sha256 -verify "$key" -signature "$1.sig" "$1" >/dev/null 2>&1 ||
        fail "wrong signature: the release was modified or signed with another key; check its source and SKIFF_INSTALL_PUBLIC_KEY"
}

# Sets `checksum` to that of the file named $2 in the list $1.
find_checksum() {
    checksum=$(tr -d '\r' <"$1" | awk -v name="$2" '$2 == name && $1 ~ /^[0-9a-f]+$/ { print $1; exit }')
    [ -n "$checksum" ] || fail "sha256sum.txt does not list $2; choose a release that is built for $arch"
}

has_checksum() { [ -f "$1" ] && [ "$(sha256sum <"$1" | cut -c1-64)" = "$checksum" ]; }

unpack_bundle() {
    bundle=$1 binary=$staging/skiff sums=$(dirname -- "$1")/sha256sum.txt
    [ -f "$bundle" ] || fail "SKIFF_INSTALL_BUNDLE: $bundle does not exist"
    if [ -f "$sums" ]; then
        [ -z "${SKIFF_INSTALL_PUBLIC_KEY:-}$release_key" ] || is_true "${SKIFF_INSTALL_SKIP_SIGNATURE:-}" || verify_signature "$sums"
        find_checksum "$sums" "skiff-bundle-$arch.tar.gz"
        has_checksum "$bundle" || fail "wrong checksum of $bundle; copy it again"
    else
        [ -z "${SKIFF_INSTALL_PUBLIC_KEY:-}" ] || fail "$sums does not exist; copy it and its signature from the release"
        say "not verifying the bundle: there is no sha256sum.txt beside it"
    fi
    attempt "unpack $bundle" "copy it again, or free space in $bin_dir" tar -xzf "$bundle" -C "$staging"
}

build() {
    [ -f "$here/build.sh" ] || fail "building requires a checkout of the sources; alternatively, set SKIFF_INSTALL_BINARY to a released binary"
    checkout=$here
    # shellcheck source=tools/build/rust.sh
    . "$here/tools/build/rust.sh"
    # shellcheck source=tools/build/set-up.sh
    . "$here/tools/build/set-up.sh"
    set_up_build
    binary=$(as_builder sh "$here/build.sh") || fail "the build failed"
    give_back_target
}

# Lets the binary install itself with the arguments. src/cli/host/options.rs reads these variables.
hand_over() {
    [ -f "$staging/install.sh" ] || is_piped || [ ! -f "$0" ] || cp "$0" "$staging/install.sh"
    [ ! -f "$staging/install.sh" ] || export SKIFF_INSTALL_SCRIPT="$staging/install.sh"
    [ ! -d "$staging/images" ] || export SKIFF_INSTALL_IMAGES="$staging/images"
    if [ -n "$release_key" ]; then
        release_key_pem >"$staging/key.pem"
        export SKIFF_INSTALL_RELEASE_KEY="$staging/key.pem"
    fi
    SKIFF_INSTALL_BINARY=$binary SKIFF_INSTALL_RELEASE_URL=$release_url "$binary" install "$@"
}

installs_itself() { "$binary" install --help >/dev/null 2>&1; }

# Prints the major and the minor number of skiff in the version $1, or nothing.
release_of() { printf '%s\n' "$1" | sed -n 's/.*+skiff\([0-9][0-9]*\.[0-9][0-9]*\).*/\1/p'; }

# A machine goes back by one release at most, as in src/cli/host/downgrade.rs. The older binary does not know that rule.
refuse_old_binary() {
    installed=$(release_of "$("$bin_dir/skiff" --version 2>/dev/null)") wanted=$(release_of "$found")
    if [ -n "$installed" ] && [ -n "$wanted" ]; then
        minor=${installed#*.}
        oldest=${installed%.*}.$((minor > 0 ? minor - 1 : 0))
        ! is_older "$wanted" "$oldest" ||
            fail "cannot go back to $found: the oldest release that can follow $installed is $oldest; install $oldest instead"
    fi
    installs_itself || fail "$found cannot install itself; choose a later release"
}

install_runtime() {
    install_packages "$runtime_packages"

    # On a node that has run, crun would replace runc for new pods.
    for trace in /etc/skiff/*.env /var/lib/skiff/agent/containerd; do [ ! -e "$trace" ] || return 0; done
    # skiff uses it where it suits the machine. Some distributions lack it.
    (install_packages 'crun crun crun crun crun') || say "crun is not available: pods will run with runc"
}

install() {
    check_machine
    begin_staging
    stage_binary
    refuse_old_binary
    [ -n "$bundle" ] || "$binary" version --output json 2>/dev/null | grep -q '"runtime"' || install_runtime
    hand_over "$@"
}

# Runs the step $1 of a Plan for the channel or version $2; the arguments of the service follow.
plan_step() {
    step=$1 SKIFF_INSTALL_CHANNEL=$2 SKIFF_INSTALL_VERSION=$2 SKIFF_INSTALL_SKIP_PACKAGES=true
    case $2 in "" | .* | *[!A-Za-z0-9.+-]*) fail "invalid version or channel" ;; esac
    # A service that an older installer has started without an init system has inherited its variables.
    for key in BINARY BUNDLE SKIP_DOWNLOAD SKIP_SIGNATURE SKIP_ROLLBACK SKIP_START SKIP_ENABLE; do unset "SKIFF_INSTALL_$key"; done
    export SKIFF_INSTALL_SKIP_K3S=true
    case $step in
    resolve)
        staging=$(mktemp -d) SKIFF_INSTALL_VERSION=''
        trap 'rm -rf "$staging"' EXIT
        find_release
        printf '%s\n' "$version"
        return ;;
    download | install) ;;
    *) fail "expected resolve, download or install, not '$step'" ;;
    esac

    check_machine
    begin_staging
    stage_binary
    refuse_old_binary
    shift 2
    export SKIFF_INSTALL_PLAN_STEP="$step"
    hand_over "$@"
    [ "$step" = install ] || [ -z "$part" ] || attempt "write to $cache_dir" "free some space" mv "$binary" "$part"
}

# The installed binary may be the one that does not work.
rollback() {
    check_machine
    for binary in "$bin_dir/skiff" "$bin_dir/.skiff/previous/skiff"; do
        if installs_itself; then SKIFF_INSTALL_BIN_DIR=$bin_dir exec "$binary" rollback; fi
    done
    fail "no previous version is kept in $bin_dir/.skiff; install one with SKIFF_INSTALL_VERSION"
}

# One compound command: a script that was downloaded in part does nothing.
case ${1:-} in
build)
    say() { printf '[skiff] %s\n' "$*" >&2; }
    build
    printf '%s\n' "$binary" ;;
rollback) rollback ;;
plan) shift; plan_step "$@" ;;
*) install "$@" ;;
esac
