#!/bin/bash
# Breaks one cluster in many ordinary ways. After each, `status` or `check` must name the cause, and
# the advised repair must bring the cluster back to ok. Only health, codes, names and commands are
# compared, so messages can be reworded.
#
# Faults that take seconds to show, and that do not hide each other, are caused together.
. "$(dirname "$0")/../lib.sh"
. "$here/namespaces.sh"
need_root
need nft setpriv nbdcopy shred /usr/bin/python3
scratch
bin=$(realpath "$bin")
data=/var/lib/replicator/pbx file=/etc/replicator/pbx.toml secret=/etc/replicator/pbx.secret
notify=/etc/replicator/notify

checks() { await_output "$1" "replctl check" "${@:2}"; }
# passes_without HOST PATTERN: whether `check` succeeds, and no line of its output matches
passes_without() { try "$1" "replctl check" && ! has_output "$2"; }
verdict() { await_output pbx-a "replctl status --all" "^pbx is $1" "${@:2}"; }
advises() { verdict degraded "$1"; }
mended() { verdict ok && say "$1"; }

launch() {
    exec_on "$1" "$bin/repld" >> "$T/$1.log" 2>&1 < /dev/null &
    node_pid[$1]=$!
}
bring_up() { launch "$1" && await_output "$1" "replctl status --json" '"health"'; }
halt() { kill "${node_pid[$1]}" && wait "${node_pid[$1]}"; unset "node_pid[$1]"; }
write() { run pbx-a "head -c 1M /dev/urandom | nbdcopy --flush - 'nbd+unix:///data?socket=/run/replicator/pbx/nbd.sock'"; }
firewall() { run "$1" "nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c $2'"; }
no_firewall() { run "$1" "nft delete table inet t"; }

# stopped_with FAULT PATTERN: on the stopped pbx-c, `check` names the fault. A copy then undoes it.
stopped_with() {
    run pbx-c "$1"
    checks pbx-c "$2"
    run pbx-c "rm -rf $data && cp -a $data.good $data"
    say "${1//$T/}"
}

make_switch
for n in "${names[@]}"; do start_bare_host "$n"; done
print_config 16MiB data=8MiB > "$T/config"
cat >> "$T/config" << END
[policy]
memory = "64MiB"
lease_ms = 1000
disk_timeout_ms = 30000
[metrics]
listen = "127.0.0.1:9942"
[notify]
command = "$notify"
after_ms = 0
END
printf '#!/bin/sh\n' > "$T/notify"
for n in "${names[@]}"; do run "$n" "cp $T/config $file && install $T/notify $notify"; done
run pbx-a "replctl certs new && cp -p $secret $T/secret"
for n in "${names[@]}"; do run "$n" "cp -p $T/secret $secret && replctl create" && bring_up "$n"; done
run pbx-a "replctl promote"
write
mended "the cluster runs"

# --- Commands that an operator forgot to undo.

run pbx-a "replctl suspend-io"
advises "replctl resume-io"
run pbx-a "replctl resume-io"
mended "writes held"

run pbx-a "repl-fence fence pbx-c"
advises "repl-fence unfence pbx-c"
run pbx-a "repl-fence unfence pbx-c"
mended "a node fenced"

run pbx-a "replctl drop pbx-c"
advises "replctl return pbx-c"
run pbx-a "replctl return pbx-c"
mended "a node dropped"

run pbx-c "replctl disconnect pbx-a"
await_output pbx-c "replctl status" "^pbx on pbx-c: Secondary, (degraded|down)" "explain.* standalone"
await_output pbx-a "replctl status" "replctl connect pbx-a.* pbx-c"
run pbx-c "replctl connect pbx-a"
mended "a node disconnected from the Primary"

run pbx-c "replctl disconnect pbx-b"
verdict "degraded.*pbx-b.*pbx-c" "replctl connect pbx-b"
run pbx-c "replctl connect pbx-b"
mended "two Secondaries disconnected"

# --- Changes on a host while repld runs.

run pbx-c "chmod 644 $secret && chmod 777 $data && sed -i 's/lease_ms = 1000/lease_ms = 2000/' $file"
checks pbx-c "chmod 600 $secret.*\[open-secret\]" \
    "chmod 700 $data.*\[bad-directory\]" \
    "replctl adjust.* pbx-c.*\[other-settings\]"
run pbx-c "chmod 600 $secret && chmod 700 $data && replctl adjust"
checks pbx-a "pbx-c.*lease_ms.*\[other-settings\]"
run pbx-c "sed -i s/8MiB/12MiB/ $file"
checks pbx-c "\[stale-config\]"
run pbx-c "cp $T/config $file && replctl adjust"
wait_for 10 "the warnings are gone" passes_without pbx-c "open-secret|bad-directory|other-settings|stale-config"
mended "open permissions; a config that is not loaded, has another lease or another size"

run pbx-a "rm $notify"
run pbx-b "rm $secret"
run pbx-c "rm $file"
await_output pbx-a "replctl status" "^pbx on pbx-a: Primary, degraded" "$notify" "explain.* no-program"
await_output pbx-b "replctl status" "^pbx on pbx-b: Secondary, degraded" "$secret"
await_output pbx-c "replctl status" "^pbx on pbx-c: Secondary, degraded" "$file"
run pbx-b "cp -p $T/secret $secret"
run pbx-c "cp $T/config $file"
run pbx-a "printf '#!/bin/sh\nexit 1\n' > $notify && chmod 755 $notify"
mended "the notify command, the secret and the config deleted"
checks pbx-a "pbx-a.*\[notify-failed\]"
await_output pbx-b "replctl status --all" "alert from pbx-a"
run pbx-a "install $T/notify $notify"

kill -STOP "${node_pid[pbx-c]}"
checks pbx-c "^FAIL.*pbx-c.*kill -CONT ${node_pid[pbx-c]}.*\[no-answer\]"
await_output pbx-a "replctl status" "^pbx on pbx-a: Primary, degraded" "^pbx-c is not connected"
kill -CONT "${node_pid[pbx-c]}"
mended "a frozen node"
await_output pbx-a "replctl status | grep -c notify-failed" "^0$"
say "a notify command that fails"

install -m 755 "$bin/replctl" "$T/replctl" && chmod o+x "$T"
for verb in status "status --all" can-stop check; do
    await_output pbx-a "setpriv --reuid 65534 --regid 65534 --clear-groups $T/replctl $verb" "run this as root"
done
say "a missing sudo"

# --- The network.

firewall pbx-c "tcp dport 7789 tcp flags syn / syn,ack reject with tcp reset"
verdict "degraded.*pbx-c"
checks pbx-a "^FAIL.*pbx-c.*\[unreachable\]"
no_firewall pbx-c
mended "a firewall that refuses new connections"

run pbx-c "ip address del 10.0.0.3/24 dev eth0 && ip address add 10.0.0.9/24 dev eth0"
await_output pbx-c "replctl status" "explain.* bad-address" "^pbx on pbx-c: Secondary, (degraded|down)" "its address 10.0.0.3"
run pbx-c "ip address del 10.0.0.9/24 dev eth0 && ip address add 10.0.0.3/24 dev eth0"
mended "another address"

# --- Faults that keep a node from starting.

halt pbx-c
verdict "degraded.*pbx-c" "systemctl start repld@pbx"
run pbx-c "cp -a $data $data.good"
stopped_with "rm -r $data" "pbx-c.*$data.*\[not-mounted\]"
stopped_with "rm $data/meta" "$data.*\[not-mounted\]"
stopped_with "shred -n 0 -z $data/meta" "^FAIL.*\[damaged-meta\]"
stopped_with "rm $data/journal" "^FAIL.*$data/journal.*\[bad-file\]"
stopped_with "shred -n 0 -z $data/journal" "^FAIL.*\[wrong-journal\]"
stopped_with "truncate -s 0 $data/sums" "^FAIL.*$data/sums.*\[too-small\]"
stopped_with "cp $T/pbx-b$data/meta $data/meta" "^FAIL.*pbx-b.*\[wrong-node\]"

run pbx-c "mount --bind -o ro $data $data"
checks pbx-c "^FAIL.*$data.*\[bad-directory\]"
run pbx-c "umount $data && sed -i '1s/pbx/other/' $file"
checks pbx-c "^FAIL.*\[wrong-node\]"
run pbx-c "cp $T/config $file"
say "a read-only data_dir; another resource's name"

run pbx-c "mount -t tmpfs -o nr_inodes=1,mode=700 tmpfs /run/replicator/pbx"
checks pbx-c "^FAIL.*no free inodes.*\[bad-directory\]"
run pbx-c "umount /run/replicator/pbx"
say "a file system without inodes"

exec_on pbx-c /usr/bin/python3 -c '
import signal, socket
taken = [socket.create_server(a) for a in (("10.0.0.3", 7789), ("127.0.0.1", 9942))]
signal.pause()' &
node_pid[other]=$!
checks pbx-c "^FAIL.*127.0.0.1:9942.*\[bad-address\]" "^FAIL.*10.0.0.3:7789.*\[bad-address\]"
halt other 2> /dev/null
say "another program on the replication and metrics ports"

run pbx-c "rm $secret && replctl certs new"
checks pbx-c "^FAIL.*pbx-a.*replctl certs.*\[refused\]"
run pbx-c "cp -p $T/secret $secret"
bring_up pbx-c
mended "another secret"

# --- Faults that need a new copy.

write
halt pbx-c
run pbx-c "rm -r $data && cp -a $data.good $data"
bring_up pbx-c
mended "data_dir restored from an old copy"

halt pbx-c
run pbx-c "truncate -s 1M $data/data.img"
bring_up pbx-c
await_output pbx-c "replctl status" "explain.* wrong-store"
verdict "degraded.*pbx-c"
halt pbx-c
run pbx-c "truncate -s 8M $data/data.img && rm $data/journal && replctl create --wipe --seed"
bring_up pbx-c
advises "replctl replace pbx-c"
run pbx-a "echo pbx-c | replctl replace pbx-c"
mended "a store shrunk; a node created again and not admitted"
run pbx-a "replctl verify"

# A replacement host whose config file lacks a volume that was added later.
volume_lines more 8MiB > "$T/more"
for n in pbx-b pbx-c pbx-a; do run "$n" "cat $T/more >> $file && replctl adjust"; done
halt pbx-c
run pbx-c "rm -r $data && cp $T/config $file"
await_output pbx-c "replctl status --all" "^pbx-c is down.*\[not-mounted\]" "^ +systemctl stop .* replctl create "
run pbx-c "replctl create"
bring_up pbx-c
try pbx-a "echo pbx-c | replctl replace pbx-c --timeout 3" || :
verdict degraded "pbx-c lacks the volume more.*\[stale-config\]" "^ +replctl adjust$"
run pbx-c "cat $T/more >> $file && replctl adjust"
mended "a new host with an old config"
