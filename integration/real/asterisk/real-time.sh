#!/bin/bash
# Runs a real-time Asterisk beside all our units, on a guest with one CPU and CONFIG_RT_GROUP_SCHED.
# Asterisk must keep its priority, only the threads that cannot wait may run ahead of it, and a busy
# CPU must not cost the lease.
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/site.sh"

need_site
keep_in_memory
make_site real-time pbx-a pbx-b pbx-w
give_own_kernel pbx-a
volume_size=320MiB boot_site

# A probe that starts a program makes auto-failover fork beside its raised threads.
for n in pbx-b pbx-a; do
    run $n "sed -i 's/^probe = .*/probe = \"command:true\"/' /etc/replicator/pbx.toml && systemctl reload replicator-failover@pbx"
done
run pbx-a "bash -e" << 'END'
grep command:true /etc/replicator/pbx.toml
printf '[web]\nlisten = "127.0.0.1:8443"\n[web.passwords]\n' >> /etc/replicator/pbx.toml
echo "a long password" | replctl web --hash-password anna | grep '^"anna"' >> /etc/replicator/pbx.toml
systemctl restart replicator-web@pbx
systemctl start replicator-{verify,backup}@pbx.timer
for unit in repld replicator-{failover,guard,web}; do systemctl is-active $unit@pbx; done
END
run pbx-a "! grep -w cpu /sys/fs/cgroup/cgroup.subtree_control"
run pbx-a "! grep -rE '^((Startup)?CPU(Weight|Shares|Quota)|Delegate)' /{usr/lib,etc,run}/systemd --include '*repl*' --include 'run-*.scope'"
run pbx-a 'ps -o cls=,rtprio= -p $(systemctl show -P MainPID asterisk) | grep "RR *10"'
say "Asterisk has real-time priority, and no unit turns on the cpu controller"

# Asterisk's scripts inherit its priority, so they end before any ordinary thread has run.
for n in pbx-a pbx-b; do run $n "echo 1 > /opt/rates"; done
run pbx-a "chrt --rr 10 bash -e" << 'END'
sleep 2
sh -c 'echo $$ > /sys/fs/cgroup/system.slice/asterisk.service/cgroup.procs && exec cat /opt/rates'
END
wait_for 20 "the file of a real-time script is listed" on pbx-a "replctl files | grep /opt/rates > /dev/null"
say "the file of a real-time script is listed"

# Prints the names of the threads with any priority, apart from the kernel's and Asterisk's.
raised() {
    on pbx-a "ps -L -N --ppid 2 -u asterisk -o cls=,ni=,comm=" |
        awk '$1 != "TS" || $2 < 0 { print $3 }' | LC_ALL=C sort -u | xargs | tee "$T/raised.log"
}
for_lease="network news opens precedence repl-silencer replctl repld reporter silencer"
are_raised() { [ "$(raised)" = "$1" ]; }
wait_for 20 "only the threads for the lease and the I/O are raised" are_raised "data $for_lease"

start_held_call
mark=$(call_mark)
silences() { grep -cE "silenc(e|ed|ing) |removed $address" "$T/pbx-a/share/journal"; }
before=$(silences)
# Takes the whole CPU for several leases, with Asterisk's priority.
be_busy() {
    run pbx-a "chrt --rr 10 bash -c 'while ((SECONDS < 8)); do :; done'"
    wait_for 30 "the call has audio" has_audio_since "$(call_mark)"
    [ "$(silences)" = "$before" ] || die "a busy CPU has cost the lease $1"
    say "a busy CPU does not cost the lease $1"
}
be_busy "of an idle volume"
# By default, ordinary threads share 50 ms of each second. Among many, ksoftirqd can miss its turn.
run pbx-a "sysctl kernel.sched_rt_runtime_us=-1"
be_busy "while no ordinary thread runs"
run pbx-a "sysctl kernel.sched_rt_runtime_us=950000"

run pbx-a "systemd-run replctl verify --rate 2MiB"
wait_for 20 "a verification is not raised" are_raised "$for_lease"
be_busy "during a verification"
run pbx-a "replctl verify --stop"
wait_for 20 "the I/O is raised again" are_raised "data $for_lease"

# The standby misses some data, and its link is slow, so that the resync lasts.
run pbx-b "systemctl stop replicator-failover@pbx repld@pbx"
run pbx-a "dd if=/dev/urandom of=/srv/pbx/filler bs=1M count=48 oflag=direct"
outside tc qdisc replace dev pbx-b-0 root tbf rate 8mbit burst 128kb latency 50ms || skip "no tbf"
run pbx-b "systemctl start repld@pbx && systemd-run sh -c 'until echo pbx | replctl invalidate; do sleep 1; done'"
resyncs() { [[ $(on pbx-b "replctl status --json") == *SyncTarget* ]]; }
wait_for 30 "the resync begins" resyncs
wait_for 20 "a resync is not raised" are_raised "$for_lease"
be_busy "during a resync"

read -r ended silence < <(call_since "$mark")
[ "$ended" = 0 ] || die "the call has ended"
say "the call has lasted; its longest silence was $silence s"

# The silencer must not leave the kernel's threads raised, at a signal or at its last order. The test sends
# that order itself, because a stop of the service in this guest takes longer than a loan.
run pbx-a "timeout 120 bash -ex" << 'END'
supervisor=$(systemctl show -P MainPID replicator-failover@pbx)
# end_during_loan COMMAND...
end_during_loan() {
    kill -STOP "$supervisor"
    until ps -o cls= -C ksoftirqd/0 | grep FF; do sleep 0.1; done
    "$@"
    while pgrep --runstates R,S,D -x repl-silencer; do sleep 0.1; done
    ps -o cls= -C ksoftirqd/0 | grep TS
    kill -CONT "$supervisor"
}
release() {
    perl -MSocket -e 'socket(S, AF_UNIX, SOCK_DGRAM, 0); send(S, $ARGV[1], 0, pack_sockaddr_un($ARGV[0])) or die $!' \
        "$(find /run/replicator -name guard.sock)" '{"addresses": [], "until": {"secs": 0, "nanos": 0}, "stage": "released"}'
}
end_during_loan kill -TERM "$(pgrep -x repl-silencer)"
# The new silencer lends only after its first order.
until silencer=$(pgrep --runstates R,S -x repl-silencer) && ls -l "/proc/$silencer/fd" | grep pidfd; do sleep 0.1; done
end_during_loan release
END
wait_for 10 "the loan is logged" grep -q "the silencer raises ksoftirqd" "$T/pbx-a/share/journal"
say "a silencer that ends during a loan leaves ksoftirqd ordinary"
