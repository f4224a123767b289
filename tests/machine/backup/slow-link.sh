#!/usr/bin/env bash
# slow-link.sh [agent | bucket] - backs up 120 MB at 1 Mbit/s with a delay of 100 ms each way, which takes 19 minutes. It fails if the link
# carries more than the data and its headers, or if the progress is ahead of what the destination has.
#
# The slow link is between an agent and its server, or between a server and its bucket, for which it needs moto.
# Variables: SKIFF_BINARY, SKIFF_RESTIC, MEGABYTES (120).
. "$(dirname "$0")/trial.bash"
bytes=$((${MEGABYTES:-120} * 1000000))
if [ "${1:-agent}" = agent ]; then node=2; else node=1; bucket; fi
site $node; filled data n$node note; head -c $bytes /dev/urandom >$(directory_of data)/large
background 0 slow_link.py $node 1000 100; within 30 grep -qx up $D/background.log || broken "no slow link: $(tail -n 1 $D/background.log)"

# What has come through the link, with its headers.
carried() { on 0 ip -j -s link show near-end$node | jq '.[0].stats64.rx.bytes'; }
request VolumeBackup slow 'claimName: data'
ahead=0; steps=0; last=0
until has_ended volumebackup/slow; do
  [ $SECONDS -lt $((bytes / 60000 + 300)) ] || give_up "the backup does not end"
  shown=$(field volumebackup/slow .status.progress.bytesDone); shown=${shown:-0}
  [ $shown -le "$(carried)" ] || ahead=$((ahead + 1))
  [ $shown = $last ] || { steps=$((steps + 1)); say "progress: $shown; carried: $(carried)"; }
  last=$shown; sleep 10
done

completes volumebackup/slow
say "the link has carried $(carried) bytes for $bytes"
# Ethernet, IP and TCP add 4.6 %.
is "packs were sent once" succeeds "$(outcome test "$(carried)" -lt $((bytes * 108 / 100 + 1000000)))"
is "times that the progress was ahead" 0 $ahead
is "the progress has moved" succeeds "$(outcome test $steps -ge $((bytes / 30000000)))"
is "failed requests" 0 "$(grep -ac 'a request of restic failed' $D/1.log)"
unpack slow; is "the restored file" succeeds "$(outcome cmp $D/out/data/large $(directory_of data)/large)"
tally
