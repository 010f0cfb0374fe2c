#!/bin/bash
# Tests replctl protect on two hosts and a witness with real systemd, with a small service that
# notices old data. asterisk/asterisk.sh tests it with a real phone system.
#
#   protect.sh            all cases
#   protect.sh CASE...    only these; each begins and ends with an unprotected service on pbx-a
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"

protect="replctl protect --yes --address 192.0.2.10/24 --unit notes --directory /var/lib/notes --directory /etc/notes"
undo="replctl protect --yes --undo"
file=/etc/replicator/pbx.toml
data=/var/lib/notes

set_up() {
    local n init="replctl init pbx --volume data=128MiB --volume more=64MiB --start"
    init+=" --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5"
    make_machines "$debian" pbx-a pbx-b pbx-w
    for n in pbx-a pbx-b pbx-w; do without_phone_system $n; done
    power_on pbx-a pbx-b pbx-w
    put pbx-w /usr/bin "$bin/repl-witness"
    put pbx-w /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/witness/*.service
    run pbx-w "systemctl enable --now repl-witness"
    for n in pbx-a pbx-b; do
        put $n /usr/sbin "$bin"/{repld,replctl}
        put $n /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/systemd/* "$here/protect/notes.service"
        put $n /usr/local/bin "$here"/protect/{notes,interrupt}
        run $n "mkdir hooks && for p in systemctl rsync mount umount mkfs.ext4; do ln -s /usr/local/bin/interrupt hooks/\$p; done"
        run $n "useradd -r -N -u 500 notes && install -d -o notes $data '/opt/my notes' && ln -s '/opt/my notes' /etc/notes"
        run $n "echo $n > $data/origin && systemctl enable --now notes"
        run $n "$init"
        init=$(init_for_others < "$T/commands.log")
        run $n "printf '\n[policy]\ndisk_timeout_ms = 30000\n' >> $file && replctl adjust && cp $file first.toml"
    done
    on pbx-a "replctl certs witness" | run pbx-w "repl-witness add"
    run pbx-a "systemctl restart notes"
}

has_newest() { run "$1" "systemctl is-active notes && [ ! -e stale ] && grep -x pbx-a $data/origin"; }
has_lease() { run "$1" "grep -x 'lease_ms = $2' $file && replctl status --json | grep '\"lease_ms\": *$2'"; }
is_protected() {
    has_newest "$1"
    has_lease "$1" 4500
    run "$1" "[ $data -ef /srv/pbx$data ] && ! systemctl is-enabled notes && systemctl is-enabled replicator-failover@pbx"
}
is_local() {
    has_newest "$1"
    run "$1" "! grep -e /srv/ -e notes /proc/mounts && systemctl is-enabled notes && cmp $file first.toml"
    run "$1" "! systemctl is-enabled replicator-failover@pbx && ! ls /etc/systemd/system/notes.service.d/*"
}
# interrupted HOST SIGNAL AT COMMAND: runs the command, and fails if it made fewer than AT calls
interrupted() {
    echo "$1# $2 at $3: $4" >> "$T/commands.log"
    on "$1" ": > calls; PATH=/root/hooks:\$PATH SIGNAL=$2 AT=$3 $4" >> "$T/commands.log" 2>&1
    on "$1" "sed -n '$3s/^/$2 at /p' calls | cut -c 1-60 | grep ."
}
# is_rescued: waits until the service is back on pbx-a, with its newest data
is_rescued() {
    wait_for 90 "the rescue ends" on pbx-a "[ ! -e /etc/systemd/system/replicator-rescue-pbx-protect.service ]"
    wait_for 60 "the service is back" on pbx-a "systemctl -q is-active notes"
    has_newest pbx-a
}
cut_power() { power_off pbx-a && power_on pbx-a; }
move_to() { run "$1" "rm -f stamp && replctl move $1"; }

refusals() {
    local n
    refused pbx-b "no host is protected yet" "replctl protect"
    refused pbx-a "nothing was changed" "${protect/--yes/}"
    refused pbx-a "no address of its own" "${protect/192.0.2/198.51.100}"
    refused pbx-a "another machine (02:00:00:00:01:fe) has 192.0.2.1:" "${protect/.2.10/.2.1}"
    run pbx-a "$protect --dry-run --gateway 192.0.2.99 2>&1 | grep 'does not answer ping'"
    refused pbx-a "not a directory" "$protect --directory /var/lib/none"
    refused pbx-a "has only 128" "fallocate -l 130M $data/big; $protect"
    run pbx-a "rm $data/big && cp /usr/lib/systemd/system/{notes,extra}.service"
    refused pbx-a "pbx-b lacks the unit extra" "$protect --unit extra"
    run pbx-b "usermod -u 501 notes && chown notes $data && useradd -r -u 500 other"
    refused pbx-a "user notes has the id 501 on pbx-b" "$protect"
    for n in pbx-a pbx-b; do
        run $n "set -e; $(awk -v host="On $n:" '/^[^ ]/ { is_own = $0 == host } is_own && /^ /' "$T/refused.log")"
        run $n "[ \$(stat -c %U $data) = notes ]"
    done
    run pbx-a "$protect --dry-run && replctl status --json | grep '\"primary\": *null'"
    run pbx-a "replctl promote && replctl attach more /dev/more && echo x | dd of=/dev/more bs=1M seek=30 conv=fsync && replctl detach /dev/more"
    refused pbx-b "pbx-a is Primary" "$protect"
    refused pbx-a "no known file system" "$protect --volume more"
    run pbx-a "replctl attach more /dev/more && dd if=/dev/zero of=/dev/more bs=1M seek=30 count=1 conv=fsync && replctl detach /dev/more && replctl demote"
    refused pbx-a "still writes to" "exec 7> $data/open; $protect"
}

round_trip() {
    local origin attributes
    origin=/proc/$(< "$T/pbx-a/init")/root$data/origin
    setfacl -m u:7:r "$origin" && setfattr -n user.kept -v yes "$origin" || die "no attributes"
    attributes=$(getfattr --absolute-names -d -m - "$origin")
    run pbx-a "ln $data/origin /etc/notes/link && echo pbx | ${protect/--yes/}"
    is_protected pbx-a
    wait_for 20 "status names the next host" says pbx-b "pbx-b cannot take over"
    refused pbx-a "not set up for the service" "replctl can-stop"
    refused pbx-b "--address differs" "${protect/2.10/2.20}"
    interrupted pbx-b KILL 2 "$protect" || die "no kill"
    run pbx-b "replctl protect --yes && $protect && ! systemctl is-active notes"
    run pbx-a "cp stamp before && $protect && cmp stamp before"
    wait_for 20 "all is well" on pbx-a "replctl status --all > /dev/null"
    refused pbx-a "on pbx-b first" "$undo"
    move_to pbx-b
    run pbx-b "touch $data/from-b"
    run pbx-a "$protect && [ -e $data/origin -a ! -e $data/from-b ] && $undo && ! systemctl is-active notes"
    run pbx-b "$undo && $undo && ls $data/from-b && grep -x pbx-b $data.before-protect/origin"
    is_local pbx-b
    run pbx-b "$protect"
    run pbx-a "$protect"
    move_to pbx-a
    run pbx-b "$undo"
    run pbx-a "$undo && ls $data/from-b && [ \$(stat -c %U $data) = notes -a $data/origin -ef /etc/notes/link ]"
    [ "$(getfattr --absolute-names -d -m - "$origin")" = "$attributes" ] || die "attributes were lost"
}

settings() {
    run pbx-a "$protect --dry-run | grep -x 'lease_ms = 4500'"
    run pbx-a "echo 'lease_ms = 4000' >> $file && $protect"
    run pbx-b "$protect"
    has_lease pbx-b 4000
    run pbx-b "grep -x 'continue_alone = true' $file && ! replctl check | grep continue_alone"
    run pbx-b "replctl check | grep 'lease_ms = 4000.*risky-setting'"
    run pbx-b "replctl undo --points && replctl check | grep no-backup && ! replctl check | grep no-undo"
    run pbx-b "$undo && $protect --undo-size none && replctl check | grep no-undo"
    run pbx-b "$undo && cmp $file first.toml"
    run pbx-a "$undo"
    has_lease pbx-a 4000
    run pbx-a "cp first.toml $file && replctl adjust"
}

# sends_from DESTINATION SOURCE [COMMAND]: checks the source of a new socket, after that command
sends_from() {
    on pbx-a "${3:-:}; exec 7<> /dev/udp/$1/9 && ss -Hun dport = 9 | tr -d '[]' | grep -F ' $2:' > /dev/null"
}
source_address() {
    local to own service in_unit='echo $$ > /sys/fs/cgroup/system.slice/notes.service/cgroup.procs'
    run pbx-a "ip address add 2001:db8::11/64 dev eth1 nodad && ip route add default via fe80::1 dev eth1 && ip route > routes"
    run pbx-a "sysctl net.ipv4.conf.all.rp_filter=1 && ip route add 198.51.100.0/24 via 10.0.0.2"
    run pbx-a "[ \"\$($protect --dry-run | grep -o 'the router [^ ]*')\" = 'the router 10.0.0.2' ]"
    run pbx-a "$protect --dry-run --address 10.0.0.10/24 > plan && ! grep 'the router' plan && ip route del 198.51.100.0/24"
    run pbx-a "$protect --address 2001:db8::10/64 && ip route | diff routes -"
    while read -r to own service; do
        sends_from "$to" "$own" || die "the host does not reach $to from $own"
        sends_from "$to" "$service" "$in_unit" || die "the service does not reach $to from $service"
    done << END
192.0.2.1 192.0.2.11 192.0.2.10
203.0.113.5 192.0.2.11 192.0.2.10
10.0.0.2 10.0.0.1 10.0.0.1
127.0.0.1 127.0.0.1 127.0.0.1
2001:db8::1 2001:db8::11 2001:db8::10
2001:db8:1::1 2001:db8::11 2001:db8::10
END
    # The answers pass the strict check of their path, from behind the router and from the other network.
    run pbx-a "$in_unit; ping -c 1 -w 20 203.0.113.5 && ping -c 1 -w 20 10.0.0.2"
    run pbx-a "ip route add 198.51.100.0/24 via 10.0.0.2"
    wait_for 10 "a new route applies" sends_from 198.51.100.1 10.0.0.1 "$in_unit"
    run pbx-a "ip route del 198.51.100.0/24 && ip rule del priority 32765 && ip address del 192.0.2.10/24 dev eth1"
    wait_for 10 "the routes are restored" sends_from 198.51.100.1 192.0.2.10 "$in_unit"
    run pbx-a "sed -i /send_from_address/d $file && replctl adjust"
    sends_from 192.0.2.1 192.0.2.10 "$in_unit" || die "a running service has changed its source"
    run pbx-a "replctl service stop && ! ip route show table all | grep 'table [0-9]' && replctl service start"
    sends_from 192.0.2.1 192.0.2.11 "$in_unit" || die "a section without the key has changed its source"
    run pbx-a "$undo && ip -6 route del default && ip address del 2001:db8::11/64 dev eth1"
}

drill() {
    refused pbx-a "run replctl protect first" "replctl drill --yes"
    run pbx-a "$protect"
    refused pbx-a "nothing was stopped" "replctl drill --yes"
    run pbx-b "$protect"
    wait_for 20 "all is well" on pbx-a "replctl status --all > /dev/null"
    # The link leads somewhere only on pbx-b, so only an audit of the service there finds it.
    run pbx-a "ln -s /opt/only-b $data/away"
    refused pbx-b "the drill failed on pbx-b:" "mkdir /opt/only-b && replctl drill --yes"
    grep -q '^pbx-b: failed: .*/opt/only-b' "$T/refused.log" || die "the drill does not name the finding"
    run pbx-a "rm $data/away"
    refused pbx-a "run: replctl move pbx-a" "replctl drill --yes > drill 2>&1 &
        timeout 100 sh -c 'until grep -qs waiting drill; do sleep 0.05; done'; kill \$!; wait \$! || ! cat drill"
    wait_for 30 "the move continues" on pbx-b "systemctl -q is-active notes"
    wait_for 20 "all is well" on pbx-a "replctl status --all > /dev/null"
    # A host's stamp is only that of its own last stop.
    run pbx-a "rm -f stale"
    move_to pbx-a
    run pbx-b "$undo && rm -f stale"
    run pbx-a "$undo"
}

written_section() {
    run pbx-a "cat >> $file" << END

[service]
mount = { data = "/srv/pbx", more = "/srv/more" }
directories = { data = ["$data", "/opt/my notes"], more = [] }
units = ["notes"]
END
    run pbx-a "replctl protect --yes && systemctl restart notes"
    run pbx-b "replctl protect --yes"
    run pbx-a "mkdir /opt/new && mount -t tmpfs new /opt/new && touch /opt/new/old && sed -i 's|more = \[|&\"/opt/new\"|' $file"
    refused pbx-a "would take over" "replctl protect --yes"
    run pbx-b "systemctl stop replicator-failover@pbx"
    run pbx-a "replctl protect --yes && mv /srv/more/opt/new/{old,new}"
    is_protected pbx-a
    run pbx-b "systemctl start replicator-failover@pbx"
    wait_for 20 "status names the old section" says pbx-a "pbx-b cannot take over the service"
    refused pbx-a "replctl protect" "replctl move pbx-b"
    run pbx-b "replctl protect --yes && grep /opt/new $file && $undo"
    run pbx-a "$undo && [ \$(ls /opt/new) = new -a \$(ls /opt/new.before-protect) = old ] && umount /opt/new"
}

used_volume() {
    run pbx-a "$protect && touch $data/on-volume && systemctl disable --now replicator-failover@pbx"
    run pbx-a "cp first.toml $file && rm stamp && systemctl enable --now notes"
    refused pbx-a "already has a copy" "$protect"
    run pbx-a "$protect --keep local && ls /srv/pbx$data.before-protect/on-volume && [ ! -e $data/on-volume ] && $undo"
}

failures() {
    local at
    refused pbx-a "as before" "touch refuse-volume; $protect"
    run pbx-a "rm refuse-volume $data/written-on-volume"
    for ((at = 1; ; at++)); do
        is_local pbx-a
        interrupted pbx-a fail $at "$protect" || break
        # A failed unmount is tried again.
        ! on pbx-a "sed -n ${at}p calls | grep -q ^umount" || run pbx-a "$undo"
    done
    interrupted pbx-a fail 4 "$undo" || die "no failure"
    wait_for 30 "the service is back on the volume" on pbx-a "systemctl -q is-active notes"
    is_protected pbx-a
    run pbx-a "$undo"
    interrupted pbx-a HUP 5 "$protect" || die "no signal"
}

# Without the rescue, each kill is followed by a start by hand, which changes the local data if it is allowed.
kills() {
    local at is_open=yes
    for ((at = 1; ${#is_open}; at++)); do
        is_open=
        if interrupted pbx-a KILL $at "RESCUE=no $protect"; then
            wait_for 20 "status names the interruption" says pbx-a "did not finish on pbx-a"
            refused pbx-b "has not finished on pbx-a" "$protect"
            run pbx-a "grep -Fx '[service]' $file || systemctl start notes"
            run pbx-a "replctl protect --yes"
            is_open=yes
        fi
        is_protected pbx-a
        interrupted pbx-a KILL $at "RESCUE=no $undo" && is_open=yes
        ! says pbx-a "did not finish on pbx-a" || ! grep -E 'systemctl|adjust|run replctl promote' "$T/status.log" || die "the advice works against the revert"
        run pbx-a "$undo"
        is_local pbx-a
        interrupted pbx-a KILL $at "RESCUE=no $protect" > /dev/null
        run pbx-a "$undo"
        is_local pbx-a
    done
}

# As after the upgrade of a database, a unit leaves the section and then the host.
former_unit() {
    local n unit=/etc/systemd/system/former.service
    for n in pbx-a pbx-b; do run $n "printf '[Service]\nExecStart=sleep infinity\n' > $unit && systemctl daemon-reload"; done
    run pbx-a "systemctl start former && ${protect/--unit/--unit former --unit}"
    run pbx-a "replctl service stop && sed -i 's/\"former.service\", //' $file && replctl adjust && replctl service start"
    run pbx-a "rm $unit && systemctl daemon-reload && $undo"
}

# After each kill the service returns by itself, and the same command then completes.
rescues() {
    local at is_open=yes
    for ((at = 1; ${#is_open}; at++)); do
        is_open=
        interrupted pbx-a KILL $at "$protect" && is_open=yes
        is_rescued
        run pbx-a "$protect"
        is_protected pbx-a
        interrupted pbx-a KILL $at "$undo" && is_open=yes
        is_rescued
        run pbx-a "$undo"
        is_local pbx-a
    done
}

# The revert enables a unit that auto-failover has started, but none that had only been started by hand.
started_by_hand() {
    run pbx-a "systemctl disable notes && $protect && $undo && systemctl is-active notes"
    ! on pbx-a "systemctl -q is-enabled notes" || die "the revert has enabled a unit that was started by hand"
    # Without a record of the units, the revert finds them running and disabled too.
    run pbx-a "$protect && sed -i 's/^  \"units\":/  \"lost\":/' /var/lib/replicator/pbx/protect.json && $undo && systemctl is-enabled notes"
}

# The host's routes survive, and the plan names the units that it stops for good.
others_things() {
    run pbx-a "ip address add 192.0.2.10/24 dev eth1 && ip route add 198.51.100.0/24 via 192.0.2.1 src 192.0.2.10"
    refused pbx-a "would lose its routes" "$protect"
    run pbx-a "$(grep -o 'ip route change.*' "$T/refused.log")"
    run pbx-a "systemd-run -q -u billing -p Requires=notes.service sleep infinity"
    run pbx-a "$protect > said 2>&1 && grep 'systemd stops billing.service' said && ip route | grep 198.51.100"
    run pbx-a "$undo && ip route del 198.51.100.0/24 && ip address del 192.0.2.10/24 dev eth1"
}

missed_revert() {
    local n
    run pbx-a "$protect"
    run pbx-b "$protect"
    wait_for 20 "all is well" on pbx-a "replctl status --all > /dev/null"
    power_off pbx-b
    wait_for 20 "pbx-a continues alone" says pbx-a "pbx-a serves*pbx-b"
    run pbx-a "$undo"
    power_on pbx-b
    for n in pbx-a pbx-b; do wait_for 20 "$n names the step" says $n "pbx-b has missed that*protect --revert --yes"; done
    refused pbx-b "the files here are old" "replctl protect --yes"
    refused pbx-b "this config would stop it" "replctl adjust --all --yes"
    # pbx-b promotes itself once it has caught up, and finds no data.
    run pbx-a "replctl promote"
    wait_for 20 "pbx-b catches up" says pbx-a "pbx-b Secondary * UpToDate 0"
    run pbx-a "replctl demote"
    wait_for 20 "the step is still named" says pbx-a "pbx-b serves*pbx-b has missed that"
    refused pbx-a "pbx-b has missed the revert" "replctl protect --yes"
    run pbx-b "replctl protect --revert --yes && ! systemctl is-active notes && cmp $file first.toml"
    wait_for 20 "no step is left" on pbx-a "replctl status --all > said; grep 'no node is Primary' said && ! grep unprotected said"
}

hyper_v() {
    local n init="replctl init other --volume data=1MiB --config /root/other/other.toml"
    init+=" --node pbx-a=10.0.0.1:7900 --node pbx-b=10.0.0.2:7900 --node pbx-w=203.0.113.5:7900"
    for n in pbx-a pbx-b; do run $n "cp /bin/sleep /usr/sbin/hv_vss_daemon && systemd-run -q -u agent hv_vss_daemon infinity"; done
    for n in pbx-a pbx-b; do wait_for 10 "the agent runs" on $n "grep -qx hv_vss_daemon /proc/\$(systemctl show -P MainPID agent)/comm"; done
    run pbx-a "! $init --data-dir /root/other/data --run-dir /run/other > said 2>&1 && [ ! -e other ] && grep hv_vss_daemon said"
    for n in pbx-a pbx-b; do
        run $n "! $protect > said 2>&1 && grep 'systemctl mask --now agent.service' said && systemctl stop agent && $protect"
    done
    run pbx-b "$undo"
    run pbx-a "$undo"
}

# A rescue that keeps failing leaves a unit alone that it has started, and that the operator has stopped since.
rescue_repeats() {
    local extra=/etc/systemd/system/fragile.service n
    for n in pbx-a pbx-b; do
        run $n "printf '[Service]\nExecStartPre=test ! -e /run/broken\nExecStart=sleep infinity\n' > $extra"
    done
    run pbx-a "systemctl start fragile && touch /run/broken"
    interrupted pbx-a KILL 7 "$protect --unit fragile" || die "no kill"
    wait_for 20 "the rescue has failed" on pbx-a "systemctl show -P SubState replicator-rescue-pbx-protect | grep -qx auto-restart"
    run pbx-a "systemctl is-active notes && systemctl stop notes && rm /run/broken"
    wait_for 20 "the rescue ends" on pbx-a "[ ! -e /etc/systemd/system/replicator-rescue-pbx-protect.service ]"
    run pbx-a "systemctl is-active fragile && ! systemctl is-active notes"
    run pbx-a "systemctl stop fragile && systemctl start notes"
}

power_cut() {
    interrupted pbx-a KILL 6 "RESCUE=no $protect" || die "no kill"
    run pbx-a "! systemctl is-active notes && ! systemctl is-enabled notes"
    cut_power
    is_rescued
    is_local pbx-a
    run pbx-a "$protect"
    interrupted pbx-a KILL 3 "RESCUE=no $undo" || die "no kill"
    cut_power
    is_rescued
    is_protected pbx-a
    run pbx-a "$undo"
}

# The service returns without the directory that the volume lacks, and a later copy has its newer files.
new_directory() {
    run pbx-a "$protect && mkdir /opt/late && echo 1 > /opt/late/n && sed -i '/^directories = \[/a \"/opt/late\",' $file"
    interrupted pbx-a KILL 3 "replctl protect --yes" || die "no kill"
    is_rescued
    interrupted pbx-a KILL 3 "RESCUE=no replctl protect --yes" || die "no kill"
    cut_power
    is_rescued
    is_protected pbx-a
    run pbx-a "! mountpoint /opt/late && replctl adjust --dry-run | grep 'new mount or directory' && replctl service stop"
    run pbx-a "replctl protect --rescue && ! systemctl is-active notes && replctl service start"
    run pbx-a "echo 2 > /opt/late/n && replctl protect --yes && mountpoint /opt/late && grep -x 2 /opt/late/n && $undo"
}

# record_facts HOST NAME COMMAND: with REFRESH=1, writes the facts for the unit tests of the plans
record_facts() {
    on "$1" "$3 --facts" > "$T/$2.json" || die "no facts from: $3"
    [ -z "${REFRESH:-}" ] || cp "$T/$2.json" "$here/../../tools/manager/protect/src/protect/plan/facts/"
}
plans() {
    record_facts pbx-a first "$protect"
    run pbx-a "$protect && mkdir /srv/pbx/recordings && touch /srv/pbx/recordings/1.wav"
    record_facts pbx-b joining "$protect"
    record_facts pbx-a last "$undo"
    run pbx-a "$undo --dry-run | grep 'stay on the detached volume.*/srv/pbx/recordings' && rm -r /srv/pbx/recordings"
    refused pbx-a "is immutable" "chattr +i $data; $undo"
    run pbx-a "chattr -i $data && cp $file protected.toml && sed -i 's/= 30000/= 31000/' $file"
    run pbx-a "$undo --dry-run | grep 'also applies.*disk_timeout_ms' && replctl mark kept"
    refused pbx-a "destroys undo points" "sed -i '/^\[undo\]/,+1d' $file; $undo"
    run pbx-a "cp protected.toml $file && $undo"
}

cases=(refusals round_trip started_by_hand others_things missed_revert hyper_v settings source_address drill written_section used_volume former_unit plans failures kills rescues rescue_repeats power_cut new_directory)
check_names "${cases[*]}" "$@"
[ $# != 0 ] || set -- "${cases[@]}"
need_root
need setfacl setfattr
scratch
fetch_debian
set_up
for case in "$@"; do
    say "$case"
    "$case" || die "$case"
    is_local pbx-a
done
say "all cases have passed"
