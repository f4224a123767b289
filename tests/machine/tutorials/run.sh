#!/usr/bin/env bash
# run.sh [--keep DIR] PAGE - runs the commands of a page in docs/tutorials on new emulated machines.
#
# It runs each `sh` block that begins with "# On MACHINE" or "# On MACHINE and MACHINE", in a shell of its own that stops at the first
# failure. The laptop is this host, in the machines' network. Comments of the form <!-- test: ... --> stand for what the reader does or sees:
#
#   keep TOKEN                        the last line that the last block printed replaces TOKEN from here on
#   expect REGEX                      repeats the last block until its output, joined into one line, matches
#   cut MACHINE, boot MACHINE         the power
#   plug MACHINE, unplug MACHINE      a USB serial adapter
#   scan MACHINE                      the adapter sends the line 4006381333931, until the next expectation is met
#   uplink up, uplink down            on a page with this comment, the two machines have only a NAT between them, which is down at first
#
# With --keep, the machines stay in DIR after a failure, and the same command goes on at the step that failed.
# `run.sh --remove DIR` ends them.
# Needs root, busybox-static, nft, restic and kubectl, and postgresql for a page that runs it. Variables: SKIFF_BINARY, KUBECTL, and those of tools/vm.sh.
set -euo pipefail
sources=$(realpath "$(dirname "$0")/../../..")
# For each block and each expectation.
timeout_secs=1200

fail() { echo "FAIL: $*" >&2; exit 1; }
say() { echo "$(date +%T) $*"; }
usage() { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p}' "$0"; exit 2; }

# All that differs from the page: the machines' names and addresses, and where the release, restic and the image come from.
declare -A numbers=([edge-1]=1 [edge-2]=2 [edge-3]=3 [hub]=1 [shop-17]=2)
image=busybox:1.37
public_address=203.0.113.1
substitute() {
  sed -E -e 's/\bedge-([1-3])\b/vm\1/g; s/\bshop-17\b/vm2/g' -e 's/\b192\.168\.1\.1([1-3])\b/10.77.0.\1/g; s/\b192\.168\.1\./10.77.0./g' \
    -e 's|\bURL/|file:///root/|; /^apt-get /d' -e "s|\bTOKEN\b|$(cat "$dir/token")|"
}

vm() { SKIFF_VM_DIR=$dir "$sources/tools/vm.sh" "$@" </dev/null; }
in_network() { ip netns exec skiffvm "$@"; }

# Has what a page uses of the public image of that name, from this host's PostgreSQL.
make_postgres_image() {
  local home program files=()
  home=$(find /usr/lib/postgresql -mindepth 1 -maxdepth 1 | sort -V | tail -n 1 | grep .) || fail "install postgresql"
  mkdir "$dir/postgres"
  for program in initdb postgres psql; do
    printf '#!/bin/sh\nexec %s "$@"\n' "$home/bin/$program" | install /dev/stdin "$dir/postgres/$program"
    files+=("$home/bin/$program" "$dir/postgres/$program=/usr/bin/$program")
  done
  echo 'postgres:x:999:999::/tmp:/bin/sh' >"$dir/postgres/passwd"
  files+=("$dir/postgres/passwd=/etc/passwd" "$home"/lib/{plpgsql,dict_snowball}.so "/usr/share/postgresql/${home##*/}")
  "$sources/tools/lab/mkimage" postgres:17 "$dir/postgres.tar" "${files[@]}" >/dev/null
  rm -r "$dir/postgres"
}

# The machines' common disk. Copying these files through ssh would take minutes.
make_disk() {
  local images=/var/lib/skiff/agent/images
  cp "$SKIFF_BINARY" "$dir/skiff"
  cp "$(command -v restic)" "$sources/install.sh" "$image_dir"/{kernel,initrd,key} "$dir/"
  cp --sparse=always "$image_dir/base.img" "$dir/"
  # A system for another processor brings its own BusyBox and restic. debugfs overwrites no file.
  vm read /usr/bin/busybox "$dir/busybox" || cp "$(command -v busybox)" "$dir/"
  "$sources/tools/lab/mkimage" "$image" "$dir/image.tar" --busybox "$dir/busybox" >/dev/null
  if grep -q 'image: postgres:' "$page"; then make_postgres_image; fi

  # The image's NFS server listens on random ports, which can be WireGuard's.
  env -C "$dir" debugfs -w -f - base.img >/dev/null 2>&1 <<COMMANDS
mkdir /var/lib/skiff
mkdir /var/lib/skiff/agent
mkdir $images
write image.tar $images/image.tar
write postgres.tar $images/postgres.tar
write restic /usr/bin/restic
write install.sh /root/install.sh
write skiff /root/skiff
rm /etc/systemd/system/multi-user.target.wants/nfs-server.service
COMMANDS
  # debugfs exits with 0 whatever happens.
  debugfs -R 'cat /root/skiff' "$dir/base.img" 2>/dev/null | cmp -s - "$dir/skiff" || fail "cannot write to $dir/base.img"
  rm -f "$dir"/{image.tar,postgres.tar,busybox,restic,install.sh,skiff}
}

make_laptop() {
  mkdir "$dir/laptop" "$dir/bin"
  ln -s "$(realpath "$(command -v "${KUBECTL:-kubectl}")")" "$dir/bin/kubectl"

  cat >"$dir/bin/ssh" <<SCRIPT
#!/bin/sh
exec $(command -v ssh) -i '$dir/key' -o ConnectTimeout=120 -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR "\$@"
SCRIPT
  chmod +x "$dir/bin/ssh"
}

# Machines 1 and 2 cannot reach each other's addresses. Their gateway forwards only the ports that the page opens at the public address.
make_nat() {
  in_network bridge link set dev skiffvm1 isolated on
  in_network bridge link set dev skiffvm2 isolated on
  in_network sysctl -qw net.ipv4.conf.{all,br0}.send_redirects=0
  # With br_netfilter, a translated packet would be bridged instead of routed, and so dropped between isolated ports.
  in_network sysctl -qew net.bridge.bridge-nf-call-iptables=0
  in_network nft -f - <<RULES
flush ruleset
table ip uplink {
  chain open {
    type nat hook prerouting priority dstnat
    ip daddr $public_address tcp dport 6443 dnat to 10.77.0.1
    ip daddr $public_address udp dport 51820 dnat to 10.77.0.1
  }
  chain hide {
    type nat hook postrouting priority srcnat
    ct status dnat masquerade
  }
}
RULES
}

prepare() {
  local count=1 name
  for name in "${!numbers[@]}"; do
    if grep -q "^# On .*$name" "$page" && ((${numbers[$name]} > count)); then count=${numbers[$name]}; fi
  done

  [ -f "$image_dir/base.img" ] || SKIFF_VM_DIR=$image_dir "$sources/tools/vm.sh" build
  if grep -q '^<!-- test: plug' "$page" && grep -qa -e -cloud- "$image_dir/kernel"; then
    fail "the kernel in $image_dir has no USB: build an image without SKIFF_VM_KERNEL"
  fi

  say "booting machines: $count"
  echo TOKEN >"$dir/token"
  make_disk
  make_laptop
  vm up "$count"
  if grep -q '^<!-- test: uplink' "$page"; then make_nat; fi
  echo 0 >"$dir/step"
}

# The network has outlived its name as long as a machine runs in it.
rejoin_network() {
  local files=("$dir"/pid*)
  ip netns attach skiffvm "$(cat "${files[0]}")" || fail "no machine runs: begin again after $0 --remove $dir"
}

remove() {
  vm down || true
  rm -rf "$dir"
}

finish() {
  local status=$? file
  if [ "$status" != 0 ]; then
    for file in "$dir"/pid*; do
      [ -f "$file" ] || continue
      say "the state of vm${file##*pid}:"
      vm sh "${file##*pid}" 'timeout 120 skiff status; journalctl --no-pager -u "skiff*" -n 25' || true
    done
  fi

  if [ "$status" != 0 ] && [ "$mode" = keep ] && [ -f "$dir/step" ]; then say "the machines stay in $dir"; else remove; fi
}

# run_on MACHINE SCRIPT
run_on() {
  local shell=(timeout "$timeout_secs" bash -eo pipefail -c "$2")
  if [ "$1" = laptop ]; then
    in_network env -i -C "$dir/laptop" HOME="$dir/laptop" PATH="$PATH" "${shell[@]}" </dev/null
  else
    vm sh "${numbers[$1]}" "SKIFF_INSTALL_BINARY=/root/skiff SKIFF_INSTALL_WAIT_SECS=900 ${shell[*]@Q}"
  fi
}

# qemu drops what arrives while no program has the port open, so this is repeated.
scan() {
  python3 -c 'import socket, sys, time
adapter = socket.socket(socket.AF_UNIX)
adapter.connect(sys.argv[1])
adapter.sendall(b"4006381333931\n")
time.sleep(1)' "$dir/serial$1"
}

# Sets `output`, and `failure` if a command fails.
run_block() {
  local name
  failure=
  for name in "${machines[@]}"; do
    say "on $name: ${block%%$'\n'*}"
    output=$(run_on "$name" "$(substitute <<<"$block")") || failure="on $name: $block"
    printf '%s\n' "$output"
    [ -z "$failure" ] || return 0
  done
}

expect() {
  local deadline=$((SECONDS + timeout_secs))
  local pause_secs=2
  until [[ -z $failure && ${output//$'\n'/ } =~ $1 ]]; do
    ((SECONDS < deadline)) || fail "no '$1' from: $block"
    # Each attempt takes the processor from what it waits for.
    sleep $pause_secs
    pause_secs=$((pause_secs < 20 ? pause_secs + 3 : 20))
    [ ! -f "$dir/scanner" ] || scan "$(cat "$dir/scanner")"
    run_block
  done
  rm -f "$dir/scanner"
}

# act VERB ARGUMENT
act() {
  say "$*"
  case $1 in
  keep) echo "${output##*$'\n'}" >"$dir/token" ;;
  expect) expect "$(substitute <<<"$2")" ;;
  cut | boot | plug | unplug) vm "$1" "${numbers[$2]}" ;;
  scan) echo "${numbers[$2]}" >"$dir/scanner" ;;
  uplink) in_network sysctl -qw "net.ipv4.ip_forward=$([ "$2" = up ] && echo 1 || echo 0)" ;;
  *) fail "$page: unknown step '$1'" ;;
  esac
}

# Steps are the blocks and comments. Their numbers, unlike those of lines, survive a correction of the page.
run_page() {
  local lines line heading step=0 first i
  local comment='^<!-- test: ([a-z]+) (.*) -->$'
  mapfile -t lines <"$page"
  first=$(cat "$dir/step")

  for ((i = 0; i < ${#lines[@]}; i++)); do
    line=${lines[i]}
    [[ $line = '```sh' || $line = '<!-- test:'* ]] || continue
    # Only an expectation may outlast a failure.
    [[ -z $failure || $line = '<!-- test: expect '* ]] || fail "$failure"

    if [ "$line" = '```sh' ]; then
      heading=${lines[++i]}
      [[ $heading = '# On '* ]] || fail "$page:$((i + 1)): the block names no machine"
      heading=${heading#'# On '}
      read -ra machines <<<"${heading// and / }"
      block=
      while [ "${lines[++i]}" != '```' ]; do block+=${lines[i]}$'\n'; done
    fi

    ((++step >= first)) || continue
    echo $step >"$dir/step"
    if [ "$line" = '```sh' ]; then
      run_block
    else
      [[ $line =~ $comment ]] || fail "$page:$((i + 1)): cannot read the comment"
      act "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}"
    fi
  done

  [ -z "$failure" ] || fail "$failure"
  [ $step -gt 0 ] || fail "$page has no commands"
}

# tools/vm.sh has one name for its network namespace. Private names keep these machines apart from others.
[ $# != 0 ] || usage
[ "${TUTORIAL_UNSHARED:-}" = $$ ] || TUTORIAL_UNSHARED=$$ exec unshare --mount --propagation private "$0" "$@"
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns

case $#:$1 in
2:--remove)
  dir=$2
  [ -f "$dir/step" ] || fail "$dir has no machines of a tutorial"
  remove
  exit ;;
3:--keep) mode=keep page=$3 ;;
1:*) mode=once page=$1 ;;
*) usage ;;
esac
[ -f "$page" ] || usage
[ -x "${SKIFF_BINARY:-}" ] || fail "set SKIFF_BINARY"
for program in busybox nft restic "${KUBECTL:-kubectl}"; do command -v "$program" >/dev/null || fail "install $program"; done
image_dir=$(realpath -m "$("$sources/tools/vm.sh" dir)")

if [ $mode = keep ]; then
  dir=$(realpath -m "$2")
  # It is removed in the end, so it must be this script's own.
  [ -f "$dir/step" ] || mkdir "$dir"
else
  dir=$(mktemp -d /var/tmp/skiff-tutorial.XXXXXX)
fi
PATH=$dir/bin:$PATH
output='' failure=''
trap finish EXIT
trap 'exit 1' HUP INT TERM

if [ -f "$dir/step" ]; then rejoin_network; else prepare; fi
run_page
say "PASS: $page, in $SECONDS s"
