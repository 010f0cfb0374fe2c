# shellcheck shell=bash disable=SC2154,SC2034
# A share keeps the mounts inside it when its unmount returns only after the time limit.
need strace
share=/var/spool/asterisk/monitor
run "$standby" "mount -t tmpfs -o X-mount.mkdir share $share"
run "$standby" "mount -t tmpfs -o X-mount.mkdir more $share/more && touch $share/more/file"
move_service

mapfile -t pids < <(find "$T/cgroup/$active" -path '*/replicator-failover@pbx.service/*' -name cgroup.procs -exec cat {} +)
strace -f -b execve -o "$T/strace.log" -e trace=umount2 -e inject=umount2:delay_exit=3s "${pids[@]/#/-p}" 2> "$T/attached.log" &
tracer=$!
wait_for 10 "strace is attached" grep -q attached "$T/attached.log"
move_service
kill $tracer && wait $tracer

run "$standby" "journalctl -b -u replicator-failover@pbx | grep 'cannot keep the mount on \"$share\": timed out'"
run "$standby" "[ -e $share/more/file ] && umount -R $share && ! grep $share /proc/mounts"
