# shellcheck shell=sh
# shellcheck disable=SC2154 # The script that sources this file sets `checkout`.
# Finds a Rust that can build the checkout, also under sudo, and decides as which user it runs.
# install.sh and tests/run.sh source this file after they have set `checkout` to the top of the repository.

rust_version=$(sed -n 's/^rust-version = "\(.*\)".*/\1/p' "$checkout/Cargo.toml")
# install.sh puts a toolchain there on a machine that lacks one.
own_rust=$checkout/target/rust
# The user who compiles. It is empty for the user of this script.
builder=''

is_under_sudo() { [ "$(id -u)" = 0 ] && [ "${SUDO_USER:-root}" != root ] && command -v sudo >/dev/null; }

# Whether the user who has called sudo owns the checkout, and the build stays inside of it.
is_checkout_of_invoker() {
    is_under_sudo && [ -z "${CARGO_TARGET_DIR:-}" ] && [ "$(stat -c %u "$checkout")" = "$(id -u "$SUDO_USER")" ]
}

# Files of root in target/ would make the next build of the checkout's owner fail.
give_back_target() {
    is_checkout_of_invoker && [ -d "$checkout/target" ] || return 0
    find -H "$checkout/target" -xdev -user 0 -exec chown -h "$(stat -c %u:%g "$checkout")" {} +
}

# Compilers and build scripts then run without root, and with that user's settings for cargo.
build_as_invoker() {
    is_checkout_of_invoker || return 0
    builder=$SUDO_USER
    # The setpriv of BusyBox cannot change the user.
    if as_builder true 2>/dev/null; then give_back_target; else builder=''; fi
}

# Some implementations of sudo would drop the variables with the number of jobs, the proxy and the mirror.
as_builder() {
    [ -n "$builder" ] || { "$@"; return; }
    setpriv --reuid "$builder" --regid "$(id -g "$builder")" --init-groups \
        env HOME="$(getent passwd "$builder" | cut -d : -f 6)" USER="$builder" LOGNAME="$builder" "$@"
}

# Whether the cargo and rustc in PATH are new enough. Sets `rust_found` to the version of one that is not.
has_fit_rust() {
    as_builder cargo -V >/dev/null 2>&1 || return 1
    rust_found=$(as_builder rustc -V 2>/dev/null | sed -n 's/^rustc \([0-9.]*\).*/\1/p')
    [ "$(printf '%s\n' "$rust_found" | cut -d . -f 2)" -ge "$(printf '%s\n' "$rust_version" | cut -d . -f 2)" ] 2>/dev/null
}

# Puts the directory $1 first in PATH if it has a fit Rust.
try_rust_in() {
    [ -x "$1/rustc" ] || return 1
    former_path=$PATH PATH=$1:$PATH
    has_fit_rust || { PATH=$former_path; false; }
}

# Prints the directory of the invoker's compiler. sudo has reset PATH, and rustup's proxies would look into root's home.
rust_of_invoker() {
    # shellcheck disable=SC2016 # The user's shell expands them.
    sudo -H -u "$SUDO_USER" sh -lc 'PATH=$PATH:$HOME/.cargo/bin; echo "$(rustc --print sysroot)/bin"' </dev/null 2>/dev/null | tail -n 1
}

# Changes PATH so that it has a fit Rust. If there is none, it fails and sets `rust_problem` to the cause.
find_rust() {
    rust_found=''
    has_fit_rust && return
    is_under_sudo && try_rust_in "$(rust_of_invoker)" && return
    for dir in "${CARGO_HOME:-${HOME:-}/.cargo}/bin" "$own_rust"/rustup/toolchains/*/bin; do try_rust_in "$dir" && return; done

    # Perhaps only root has a Rust.
    if [ -n "$builder" ]; then
        invoker=$builder builder=''
        try_rust_in "${CARGO_HOME:-${HOME:-}/.cargo}/bin" && return
        builder=$invoker
    fi

    # shellcheck disable=SC2034 # The callers print it.
    if [ -n "$rust_found" ]; then
        rust_problem="Rust $rust_found is older than the required $rust_version"
    else
        rust_problem="Rust (cargo and rustc) is not installed"
    fi
    return 1
}
