# shellcheck shell=bash
# shellcheck disable=SC2154 # lib.sh sets `here`.
# machine [systemd | openrc]: runs the shell script from stdin on a throw-away machine, and prints its output. The machine has a root of its own
# with only BusyBox and /new/skiff, and its own mounts, network and processes. It has no /sys, so it can touch no cgroup.
# With "systemd", a stand-in for systemctl starts units from their files and drop-ins. `booted` tells programs that systemd runs.
# With "openrc", stand-ins start the command of a script. Further functions for the script are in inside.bash.
machine() {
  local root=$D/root library
  mkdir -p $root/{bin,dev,etc,new,old,proc,root,run,tmp,usr/local/bin,var/lib,var/log}
  cp "$(command -v busybox)" $root/bin/; cp "$SKIFF_BIN" $root/new/skiff
  for library in $(ldd "$SKIFF_BIN" 2>/dev/null | grep -o '/[^ ]*'); do install -D $library $root$library; done
  echo root:x:0:0::/root:/bin/sh >$root/etc/passwd; echo '127.0.0.1 localhost' >$root/etc/hosts
  [ "${1:-}" != systemd ] || stand_in $root
  [ "${1:-}" != openrc ] || openrc_stand_in $root
  cat "$here/inside.bash" - >$root/script
  timeout -s KILL 280 unshare --mount --net --pid --ipc --uts --fork --kill-child bash -ec '
    mount --make-rprivate /; mount --bind $0 $0; cd $0; mount -t proc proc proc
    # A kubelet with the default data directory would set the parameters of the real kernel.
    for parameters in proc/sys/{kernel,vm}; do mount -o bind,ro $parameters $parameters; done
    for device in null zero random urandom; do touch dev/$device; mount --bind /dev/$device dev/$device; done
    counts=dev/shm/skiff-coverage   # of `tests/run.sh coverage`
    if [ -d /$counts ]; then mkdir -p $counts; mount --bind /$counts $counts; fi
    ip link set lo up; ip link add eth0 type veth peer name eth1; ip addr add 198.18.0.1/24 dev eth0
    ip link set eth0 up; ip link set eth1 up; ip route add default via 198.18.0.254; hostname n1
    pivot_root . old; cd /; /bin/busybox umount -l /old; /bin/busybox --install -s /bin
    exec /bin/env -i HOME=/root PATH=/usr/local/bin:/usr/bin:/bin /bin/sh /script' $root 2>&1 </dev/null
}

# cases [systemd | openrc]: runs the script from stdin on a machine, and judges each of its calls of `is`.
cases() {
  local saw word name pattern seen
  saw=$({ cat; echo 'echo END'; } | machine "$@"); grep -v ^CASE <<<"$saw"
  [ "$(tail -n 1 <<<"$saw")" = END ] || broken "$(tail -n 1 <<<"$saw")"
  while IFS=$'\t' read -r word name pattern seen; do [ "$word" != CASE ] || is "$name" "$pattern" "$seen"; done <<<"$saw"
  tally
}

openrc_stand_in() {
  mkdir -p $1/etc/{init.d,conf.d,runlevels/default}
  install -D /dev/null $1/usr/bin/openrc-run
  install -D /dev/stdin $1/usr/bin/rc-update <<'END'
#!/bin/sh
if [ $1 = add ]; then ln -sf /etc/init.d/$2 /etc/runlevels/$3/; else rm /etc/runlevels/$3/$2; fi
END
  install -D /dev/stdin $1/usr/bin/rc-service <<'END'
#!/bin/sh
[ $1 != --ifexists ] || shift
if pid=$(cat /run/$1.main 2>/dev/null); then kill $pid; while grep -qs '^State:.[RSD]' /proc/$pid/status; do sleep 0.2; done; rm /run/$1.main; fi
[ $2 != stop ] || exit 0
env -i PATH=$PATH setsid sh -c '[ ! -f /etc/conf.d/$0 ] || . /etc/conf.d/$0; . /etc/init.d/$0; exec $command' $1 >>/var/log/$1.log 2>&1 </dev/null &
echo $! >/run/$1.main
END
}

stand_in() {
  mkdir -p $1/etc/systemd/system $1/usr/lib/systemd/system $1/sbin
  printf '#!/bin/sh\n' >$1/usr/lib/systemd/systemd; chmod +x $1/usr/lib/systemd/systemd; ln -s /usr/lib/systemd/systemd $1/sbin/init
  install -D /dev/stdin $1/usr/bin/systemctl <<'END'
#!/bin/sh
verb='' unit='' property=''
while [ $# -gt 0 ]; do
  case $1 in -p) property=$2; shift ;; -*) ;; *) [ -z "$verb" ] && verb=$1 || unit=${1%.service}.service ;; esac; shift
done
file=/etc/systemd/system/$unit; drop_ins=$(ls $file.d/*.conf 2>/dev/null)
values() { cat $file $drop_ins 2>/dev/null | sed -n "s/^$1=//p"; }
stop() { pid=$(cat /run/$unit.main 2>/dev/null) || return 0; kill $pid; while grep -qs '^State:.[RSD]' /proc/$pid/status; do sleep 0.2; done; rm /run/$unit.main; }
case $verb in
enable) mkdir -p ${file%/*}/multi-user.target.wants; [ -f $file ] && ln -sf $file ${file%/*}/multi-user.target.wants/; exit ;;
disable) rm -f ${file%/*}/multi-user.target.wants/$unit; exit ;;
esac
[ -d /run/systemd/system ] || { echo "Running in chroot, ignoring command '$verb'" >&2; exit 0; }
case $verb in
cat) cat $file $drop_ins ;;
is-active) [ -f /run/$unit.main ] ;;
stop) stop ;;
start | restart)
  stop
  { echo 'set -a'; values Environment; values EnvironmentFile | sed 's/^-//; s/.*/[ ! -f & ] || . &/'; echo "exec $(values ExecStart | tail -n 1)"; } >/run/$unit.sh
  env -i PATH=/usr/local/bin:/usr/bin:/bin setsid sh /run/$unit.sh >>/var/log/journal 2>&1 </dev/null &
  echo $! >/run/$unit.main ;;
show)
  case $property in
  FragmentPath) [ ! -f $file ] || echo $file ;;
  DropInPaths) echo $drop_ins ;;
  Environment) echo $(values Environment) ;;
  EnvironmentFiles) values EnvironmentFile | sed 's/^-//; s/$/ (ignore_errors=yes)/' ;;
  NRestarts) echo 0 ;;
  esac ;;
esac
END
}
