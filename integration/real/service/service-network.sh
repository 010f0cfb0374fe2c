#!/bin/bash
# Tests the packet filter, the silencer and the addresses of a declared service. Its units keep sending
# to a trunk from the host's own addresses, and the trunk must receive nothing without a lease.
. "$(dirname "$0")/../lib.sh"
. "$here/service/service-site.sh"
boot_service_hosts "${names[@]}"

# talk NAME PROTOCOL...: sends lines from a sub-group of its unit, and exits at any error
cat > "$T/talk" << 'END'
#!/bin/bash -e
group=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/inner
mkdir -p "$group" && echo $$ > "$group/cgroup.procs"
declare -A sockets
for protocol in "${@:2}"; do
    for ip in 192.0.2.1 2001:db8::fe; do
        exec {socket}> "/dev/$protocol/$ip/5000"
        sockets[$protocol/$ip]=$socket
    done
done
while sleep 0.2; do
    for way in "${!sockets[@]}"; do echo "$1@$HOSTNAME $way" >&"${sockets[$way]}"; done
    echo "$1" > /dev/udp/127.0.0.1/5001
done
END
printf '[Service]\nDelegate=yes\nExecStart=/usr/sbin/talk caller udp tcp\n' > "$T/units/caller.service"
printf '[Unit]\nWants=part.service bystander.service\n' > "$T/units/parts.target"
printf '[Unit]\nPartOf=parts.target\n[Service]\nDelegate=yes\nExecStart=/usr/sbin/talk part udp\n' > "$T/units/part.service"
printf '[Service]\nDelegate=yes\nExecStart=/usr/sbin/talk bystander udp\n' > "$T/units/bystander.service"
printf '[Socket]\nListenDatagram=5001\n' > "$T/units/listener.socket"
printf '[Unit]\nPartOf=listener.socket\n[Service]\nExecStart=/bin/cat\nStandardInput=socket\nStandardOutput=append:/heard\n' > "$T/units/listener.service"
create_nodes data=32MiB << 'END'
address = ["192.0.2.10/24", "2001:db8::10/64"]
mount = { data = "/srv/pbx" }
units = ["caller", "parts.target", "listener.socket"]
probe = "command:echo $(nice) $(cat /proc/self/oom_score_adj) $(cut -d ' ' -f 41 /proc/self/stat) >> /probe"
END
trunk=$T/trunk.log heard=$T/pbx-a/changes/heard
for port in UDP6-RECV:5000 TCP6-LISTEN:5000,fork; do
    (outside chroot "$debian" socat -u "$port" - >> "$trunk" 2> /dev/null < /dev/null &)
done
for n in "${names[@]}"; do put "$n" /usr/sbin "$T/talk"; done
run pbx-a "replctl promote --timeout 120"
run pbx-a "replctl attach data /dev/data && mkfs.ext4 -q /dev/data && replctl detach /dev/data"

reports() { [[ $(on "$1" "replctl status --json" | tee "$T/status.log") == *"$2"* ]]; }
pid_of() { on pbx-a "systemctl show -P MainPID $1"; }
silencers() { on pbx-a "pgrep -x repl-silencer"; }
has_other_silencer() { local now && now=$(silencers) && [[ $now =~ ^[0-9]+$ && $now != "$1" ]]; }
has_lines() { [ "$(grep -c "$2" "$3")" -ge "$1" ]; }
has_all_ways() { [ "$(grep -E "^(caller|part)@$1" "$trunk" | sort -u | wc -l)" = 6 ]; }
# talks HOST: waits until the trunk gets new lines from each socket of the service
talks() {
    wait_for 30 "$1 has the addresses" addresses_are_on "$1"
    : > "$trunk"
    wait_for 30 "the service on $1 reaches the trunk" has_all_ways "$1"
}
# The bystander is the clock: this waits for five of its rounds.
listen() { : > "$trunk" && "$@" && wait_for 20 "the bystander talks" has_lines $(($(grep -c bystander@pbx-a "$trunk") + 10)) bystander@pbx-a "$trunk"; }
is_quiet() { listen "${@:-true}" && ! grep -qE '^(caller|part)@pbx-a' "$trunk"; }
tcp_and_icmp() { outside nstat -asz TcpInSegs IcmpInMsgs Icmp6InDestUnreachs | awk '{ sum += $2 } END { print sum }'; }
call_in() { outside bash -c 'for ip in 192.0.2.11 2001:db8::1; do echo trunk > /dev/udp/$ip/5001; done'; }
is_same_call() { [ "$(pid_of caller)" = "$caller" ] || die "the caller was restarted"; }

# No other host runs auto-failover yet, so none takes over.
run pbx-a "systemctl start replicator-failover@pbx"
talks pbx-a
caller=$(pid_of caller) supervisor=$(pid_of replicator-failover@pbx)
wait_for 20 "the probe runs" test -s "$T/pbx-a/changes/probe"
run pbx-a "! grep -vx '0 0 0' /probe"
for pid in "$supervisor" "$(silencers)"; do run pbx-a "ps -o cls=,ni= $pid | grep -E 'RR|-20' && grep 'VmLck:.*[1-9]' /proc/$pid/status"; done
! grep -E '^CPU(Weight|Shares|Quota)' "$here"/../../tools/packaging/systemd/* || die "a unit turns on the cpu controller"
say "the supervisor and the silencer have priority, and the probe has none"

cut_cable pbx-a replication
wait_for 20 "the addresses go" addresses_are_on ""
listen true
: > "$heard"
packets=$(tcp_and_icmp)
is_quiet call_in || die "a silenced service reaches the trunk"
is_quiet run pbx-a "systemctl restart part" || die "a restarted unit reaches the trunk"
[ "$(tcp_and_icmp)" = "$packets" ] || die "the trunk has received TCP or ICMP"
grep -q caller "$heard" || die "loopback is filtered"
! grep -q trunk "$heard" || die "the trunk reaches a silenced service"
mend_cable pbx-a replication
talks pbx-a
call_in
wait_for 10 "the trunk reaches the service" has_lines 2 trunk "$heard"
is_same_call
say "without a lease the service exchanges no packet, and its connections continue afterwards"

changes=$(address_history 192.0.2.10)
for fault in "kill -KILL" "kill -STOP" "systemctl reload replicator-failover@pbx #"; do
    silencer=$(silencers)
    run pbx-a "$fault $silencer"
    wait_for 20 "the silencer is replaced after $fault" has_other_silencer "$silencer"
done
[ "$(address_history 192.0.2.10)" = "$changes" ] || die "a replacement has removed the address"
say "a killed, frozen or outdated silencer is replaced"

silencer=$(silencers)
run pbx-a "kill -STOP $supervisor $silencer"
wait_for 20 "the kernel silences the service" is_quiet
wait_for 20 "the kernel removes the addresses" addresses_are_on ""
run pbx-a "kill -CONT $silencer $supervisor"
talks pbx-a
is_same_call
[ "$(pid_of replicator-failover@pbx)" = "$supervisor" ] || die "the silencer has blamed its own freeze on auto-failover"
say "the service falls silent without supervisor and silencer, and continues with them"

is_second() { [[ $(on pbx-a "ip -4 -brief address show dev eth1") == *192.0.2.11/24\ 192.0.2.10/24* ]]; }
for loss in "flush dev eth1" "delete 192.0.2.11/24 dev eth1"; do
    # The units would exit at the error of a missing route.
    run pbx-a "systemctl kill -s STOP caller part bystander && ip -4 address $loss"
    wait_for 20 "the lost address is reported" reports pbx-a "no interface is in the network"
    run pbx-a "ip address add 192.0.2.11/24 dev eth1"
    wait_for 10 "the virtual address follows the host's own" is_second
    run pbx-a "systemctl kill -s CONT caller part bystander"
done
is_same_call
say "the address returns after a network manager's changes, and never stays the first"

is_announced() { [[ $(outside ip neighbour show "$1") == *02:00:00:00:01:01* ]]; }
for address in 192.0.2.10/24 "2001:db8::10/64 nodad"; do
    ip=${address%/*}
    run pbx-c "ip address add $address dev eth1"
    wait_for 20 "the conflict is reported" reports pbx-a "(02:00:00:00:01:03) answers for $ip"
    run pbx-c "ip address delete ${address% *} dev eth1"
    outside ip neighbour replace "$ip" dev br1 lladdr 02:00:00:00:01:03 nud stale
    wait_for 10 "$ip is announced again" is_announced "$ip"
done
say "another machine with the address is reported, and the neighbours are corrected"

has_other_supervisor() { [[ $(pid_of replicator-failover@pbx) != @(0|"$supervisor") ]]; }
run pbx-a "kill -STOP $supervisor"
wait_for 20 "the hung auto-failover is replaced" has_other_supervisor
run pbx-a "grep -A 9 'the silencer has silenced' /failover.log | grep 'the silencer has killed it'"
talks pbx-a
say "the silencer silences the service of a hung auto-failover, and has that restarted"

run pbx-b "systemctl start replicator-failover@pbx"
has_queue() { on pbx-a "ss -Htn dport 5000" | awk '$3 > 1 { found = 1 } END { exit !found }'; }
cut_cable pbx-a replication
talks pbx-b
mend_cable pbx-a replication
wait_for 30 "pbx-a ends its run" on pbx-a "! pgrep -x repl-silencer > /dev/null"
has_queue || die "the killed service has left no data in its sockets"
# A socket that is still filtered keeps its data through its next attempt to send.
attempts() { on pbx-a "ss -Htno dport 5000" | grep -o 'timer:.*' | cut -d , -f 3 | xargs; }
has_tried() { [ "$(attempts)" != "$1" ]; }
is_quiet wait_for 60 "the old sockets try again" has_tried "$(attempts)" || die "queued data has reached the trunk"
say "the queued data of a killed service stays on its host"

run pbx-a "ip address add 192.0.2.10/24 dev eth1"
wait_for 10 "the stray address is reported" reports pbx-a "has appeared on this standby"
wait_for 10 "the stray address goes" addresses_are_on pbx-b
say "a standby removes a stray address"

# pbx-a becomes a host without the filter, for a service without addresses.
run pbx-a "sed -i '/^address = \[/d' /etc/replicator/pbx.toml"
run pbx-a "printf 'SystemCallFilter=~bpf\nSystemCallErrorNumber=ENOSYS\n' >> /etc/systemd/system/replicator-failover@.service.d/log.conf"
run pbx-a "systemctl daemon-reload && systemctl restart replicator-failover@pbx"
wait_for 20 "the missing filter is reported" reports pbx-a "a lost lease would kill"
: > "$trunk"
run pbx-b "systemctl stop replicator-failover@pbx"
wait_for 30 "the service on pbx-a reaches the trunk" has_all_ways pbx-a
caller=$(pid_of caller) part=$(pid_of part)
run pbx-a "kill -STOP $(pid_of replicator-failover@pbx)"
wait_for 20 "the units are killed" on pbx-a "[ ! -e /proc/$caller ] && [ ! -e /proc/$part ]"
run pbx-a "grep 'the silencer cannot silence' /failover.log && systemctl is-active bystander"
say "without the filter the service still runs, and the silencer kills it"
