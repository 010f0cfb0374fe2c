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

# try HOST COMMAND: runs a shell command on pbx-HOST, with its output in $T/out.log
try() { (exec_on "pbx-$1" env PATH="$bin:$PATH" bash -c "$2") > "$T/out.log" 2>&1 < /dev/null; }
on() { try "$@" || die "pbx-$1# $2"; }

# prints HOST COMMAND PATTERN...: whether each pattern matches a line of one run's output
prints() {
    local pattern
    try "$1" "$2"
    for pattern in "${@:3}"; do grep -qE -- "$pattern" "$T/out.log" || return; done
}
shows() { wait_for 10 "pbx-$1# $2 shows ${*:3}" prints "$@"; }
checks() { shows "$1" "replctl check" "${@:2}"; }
# passes_without HOST PATTERN: whether `check` succeeds, and no line of its output matches
passes_without() { try "$1" "replctl check" && ! grep -qE -- "$2" "$T/out.log"; }
verdict() { shows a "replctl status --all" "^pbx is $1" "${@:2}"; }
advises() { verdict degraded "$1"; }
mended() { verdict ok && say "$1"; }

launch() {
    exec_on "pbx-$1" "$bin/repld" >> "$T/pbx-$1.log" 2>&1 < /dev/null &
    node_pid[$1]=$!
}
boot() { launch "$1" && shows "$1" "replctl status --json" '"health"'; }
halt() { kill "${node_pid[$1]}" && wait "${node_pid[$1]}"; unset "node_pid[$1]"; }
write() { on a "head -c 1M /dev/urandom | nbdcopy --flush - 'nbd+unix:///data?socket=/run/replicator/pbx/nbd.sock'"; }
firewall() { on "$1" "nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c $2'"; }
no_firewall() { on "$1" "nft delete table inet t"; }

# stopped_with FAULT PATTERN: on the stopped pbx-c, `check` names the fault. A copy then undoes it.
stopped_with() {
    on c "$1"
    checks c "$2"
    on c "rm -rf $data && cp -a $data.good $data"
    say "${1//$T/}"
}

make_switch
for n in a b c; do
    start_bare_host pbx-$n
    printf '[[node]]\nname = "pbx-%s"\naddress = "10.0.0.%s:7789"\ndata_dir = "%s"\nrun_dir = "/run/replicator/pbx"\n' $n "${number_of[pbx-$n]}" $data >> "$T/nodes"
done
cat > "$T/config" << END
resource = "pbx"
volume = [{ name = "data", size = "8MiB" }]
journal = { size = "16MiB" }
policy = { memory = "64MiB", lease_ms = 1000, disk_timeout_ms = 30000 }
metrics = { listen = "127.0.0.1:9942" }
notify = { command = "$notify", after_ms = 0 }
$(cat "$T/nodes")
END
printf '#!/bin/sh\n' > "$T/notify"
for n in a b c; do on $n "cp $T/config $file && install $T/notify $notify"; done
on a "replctl certs new && cp -p $secret $T/secret"
for n in a b c; do on $n "cp -p $T/secret $secret && replctl create" && boot $n; done
on a "replctl promote"
write
mended "the cluster runs"

# --- Commands that an operator forgot to undo.

on a "replctl suspend-io"
advises "replctl resume-io"
on a "replctl resume-io"
mended "writes held"

on a "repl-fence fence pbx-c"
advises "repl-fence unfence pbx-c"
on a "repl-fence unfence pbx-c"
mended "a node fenced"

on a "replctl drop pbx-c"
advises "replctl return pbx-c"
on a "replctl return pbx-c"
mended "a node dropped"

on c "replctl disconnect pbx-a"
shows c "replctl status" "^pbx on pbx-c: Secondary, (degraded|down)" "explain.* standalone"
shows a "replctl status" "replctl connect pbx-a.* pbx-c"
on c "replctl connect pbx-a"
mended "a node disconnected from the Primary"

on c "replctl disconnect pbx-b"
verdict "degraded.*pbx-b.*pbx-c" "replctl connect pbx-b"
on c "replctl connect pbx-b"
mended "two Secondaries disconnected"

# --- Changes on a host while repld runs.

on c "chmod 644 $secret && chmod 777 $data && sed -i 's/lease_ms = 1000/lease_ms = 2000/' $file"
checks c "chmod 600 $secret.*\[open-secret\]" \
    "chmod 700 $data.*\[bad-directory\]" \
    "replctl adjust.* pbx-c.*\[other-settings\]"
on c "chmod 600 $secret && chmod 700 $data && replctl adjust"
checks a "pbx-c.*lease_ms.*\[other-settings\]"
on c "sed -i s/8MiB/12MiB/ $file"
checks c "\[stale-config\]"
on c "cp $T/config $file && replctl adjust"
wait_for 10 "the warnings are gone" passes_without c "open-secret|bad-directory|other-settings|stale-config"
mended "open permissions; a config that is not loaded, has another lease or another size"

on a "rm $notify"
on b "rm $secret"
on c "rm $file"
shows a "replctl status" "^pbx on pbx-a: Primary, degraded" "$notify" "explain.* no-program"
shows b "replctl status" "^pbx on pbx-b: Secondary, degraded" "$secret"
shows c "replctl status" "^pbx on pbx-c: Secondary, degraded" "$file"
on b "cp -p $T/secret $secret"
on c "cp $T/config $file"
on a "printf '#!/bin/sh\nexit 1\n' > $notify && chmod 755 $notify"
mended "the notify command, the secret and the config deleted"
checks a "pbx-a.*\[notify-failed\]"
shows b "replctl status --all" "alert from pbx-a"
on a "install $T/notify $notify"

kill -STOP "${node_pid[c]}"
checks c "^FAIL.*pbx-c.*kill -CONT ${node_pid[c]}.*\[no-answer\]"
shows a "replctl status" "^pbx on pbx-a: Primary, degraded" "^pbx-c is not connected"
kill -CONT "${node_pid[c]}"
mended "a frozen node"
shows a "replctl status | grep -c notify-failed" "^0$"
say "a notify command that fails"

install -m 755 "$bin/replctl" "$T/replctl" && chmod o+x "$T"
for verb in status "status --all" can-stop check; do
    shows a "setpriv --reuid 65534 --regid 65534 --clear-groups $T/replctl $verb" "run this as root"
done
say "a missing sudo"

# --- The network.

firewall c "tcp dport 7789 tcp flags syn / syn,ack reject with tcp reset"
verdict "degraded.*pbx-c"
checks a "^FAIL.*pbx-c.*\[unreachable\]"
no_firewall c
mended "a firewall that refuses new connections"

on c "ip address del 10.0.0.3/24 dev eth0 && ip address add 10.0.0.9/24 dev eth0"
shows c "replctl status" "explain.* bad-address" "^pbx on pbx-c: Secondary, (degraded|down)" "its address 10.0.0.3"
on c "ip address del 10.0.0.9/24 dev eth0 && ip address add 10.0.0.3/24 dev eth0"
mended "another address"

# --- Faults that keep a node from starting.

halt c
verdict "degraded.*pbx-c" "systemctl start repld@pbx"
on c "cp -a $data $data.good"
stopped_with "rm -r $data" "pbx-c.*$data.*\[not-mounted\]"
stopped_with "rm $data/meta" "$data.*\[not-mounted\]"
stopped_with "shred -n 0 -z $data/meta" "^FAIL.*\[damaged-meta\]"
stopped_with "rm $data/journal" "^FAIL.*$data/journal.*\[bad-file\]"
stopped_with "shred -n 0 -z $data/journal" "^FAIL.*\[wrong-journal\]"
stopped_with "truncate -s 0 $data/sums" "^FAIL.*$data/sums.*\[too-small\]"
stopped_with "cp $T/pbx-b$data/meta $data/meta" "^FAIL.*pbx-b.*\[wrong-node\]"

on c "mount --bind -o ro $data $data"
checks c "^FAIL.*$data.*\[bad-directory\]"
on c "umount $data && sed -i '1s/pbx/other/' $file"
checks c "^FAIL.*\[wrong-node\]"
on c "cp $T/config $file"
say "a read-only data_dir; another resource's name"

on c "mount -t tmpfs -o nr_inodes=1,mode=700 tmpfs /run/replicator/pbx"
checks c "^FAIL.*no free inodes.*\[bad-directory\]"
on c "umount /run/replicator/pbx"
say "a file system without inodes"

exec_on pbx-c /usr/bin/python3 -c '
import signal, socket
taken = [socket.create_server(a) for a in (("10.0.0.3", 7789), ("127.0.0.1", 9942))]
signal.pause()' &
node_pid[other]=$!
checks c "^FAIL.*127.0.0.1:9942.*\[bad-address\]" "^FAIL.*10.0.0.3:7789.*\[bad-address\]"
halt other 2> /dev/null
say "another program on the replication and metrics ports"

on c "rm $secret && replctl certs new"
checks c "^FAIL.*pbx-a.*replctl certs.*\[refused\]"
on c "cp -p $T/secret $secret"
boot c
mended "another secret"

# --- Faults that need a new copy.

write
halt c
on c "rm -r $data && cp -a $data.good $data"
boot c
mended "data_dir restored from an old copy"

halt c
on c "truncate -s 1M $data/data.img"
boot c
shows c "replctl status" "explain.* wrong-store"
verdict "degraded.*pbx-c"
halt c
on c "truncate -s 8M $data/data.img && rm $data/journal && replctl create --wipe --seed"
boot c
advises "replctl replace pbx-c"
on a "echo pbx-c | replctl replace pbx-c"
mended "a store shrunk; a node created again and not admitted"
on a "replctl verify"

# A replacement host whose config file lacks a volume that was added later.
more='s/^volume = \[/&{ name = "more", size = "8MiB" }, /'
for n in b c a; do on $n "sed -i '$more' $file && replctl adjust"; done
halt c
on c "rm -r $data && cp $T/config $file"
shows c "replctl status --all" "^pbx-c is down.*\[not-mounted\]" "^ +systemctl stop .* replctl create "
on c "replctl create"
boot c
try a "echo pbx-c | replctl replace pbx-c --timeout 3"
verdict degraded "pbx-c lacks the volume more.*\[stale-config\]" "^ +replctl adjust$"
on c "sed -i '$more' $file && replctl adjust"
mended "a new host with an old config"
