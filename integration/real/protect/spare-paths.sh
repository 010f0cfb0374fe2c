#!/bin/bash
# Tests the spare path that replctl protect adds, in several layouts and networks, and the question
# of promote --force in IPv6. asterisk/protected/ has the guide's layout.
#
#   spare-paths.sh            all cases
#   spare-paths.sh CASE...    only these; each creates its own cluster
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"

machines=(pbx-a pbx-b pbx-c pbx-w)
file=/etc/replicator/pbx.toml
notes="replctl protect --yes --unit notes --directory /var/lib/notes"
protect="$notes --address 192.0.2.10/24"
join="replctl protect --yes"
revert="replctl protect --yes --revert"

set_up() {
    local n
    boot_plain_machines "${machines[@]}"
    for n in "${machines[@]}"; do
        put "$n" /usr/local/bin "$here/protect/interrupt"
        # The hooks keep a stamp outside the volume, which would be a finding.
        grep -v /usr/local/bin "$here/protect/notes.service" | run "$n" "cat > /etc/systemd/system/notes.service" || exit
        run "$n" "mkdir hooks /var/lib/notes && ln -s /usr/local/bin/interrupt hooks/systemctl"
    done
    run pbx-a "systemctl enable --now notes"
}

# create NODE=IP...: creates the cluster, in which pbx-w is a witness that runs repld
create() {
    local node init="replctl init pbx --volume data=64MiB --start"
    nodes=("${@%=*}")
    for node in "$@"; do
        if [[ $node == pbx-w=* ]]; then init+=" --witness $node"; else init+=" --node $node"; fi
    done
    for node in "${nodes[@]}"; do
        run "$node" "$init && cp $file first.toml"
        init=$(init_for_others < "$T/commands.log")
    done
    wait_for 20 "all nodes are connected" on pbx-a "[ \$(replctl status | grep -c ' Connected') = $(($# - 1)) ]"
}
two_hosts() { create pbx-a=10.0.0.1 pbx-b=10.0.0.2 pbx-w=203.0.113.5; }

# Reverts all hosts, and deletes the cluster.
remove() {
    local n
    for n in "${nodes[@]:1}" pbx-a; do [ "$n" = pbx-w ] || run "$n" "$revert && cmp $file first.toml && $has_no_port"; done
    for n in "${nodes[@]}"; do run "$n" "systemctl disable --now repld@pbx && rm -r /etc/replicator/* /var/lib/replicator/pbx"; done
}
has_no_port="[ \$(ss -Hltn sport = 7789 | wc -l) = 1 ]"

# expect_wrapped HOST TEXT COMMAND: the command must succeed, and print the text, which may be wrapped
expect_wrapped() { accepted "$1" "{ $3; } 2>&1 | tr -s '\n ' ' '" && expect_text "$2"; }
# have_spares IP...: all hosts run one config, with these spare addresses, and have no finding
have_spares() {
    local n
    for n in "${nodes[@]}"; do
        [ "$n" != pbx-w ] || continue
        on pbx-a "cat $file" | run "$n" "diff - $file" || exit
        run "$n" "[ \"\$(sed -n 's/^spare_addresses = .\"\(.*\):7789\".$/\1/p' $file | xargs)\" = '$*' ]"
        wait_for 30 "all is well on $n" on "$n" "replctl status --all > status && grep -q '^pbx is ok' status && ! grep -E 'other-settings|path.*\]' status > /dev/null"
    done
}
# listens HOST IP
listens() { wait_for 10 "$1 listens at $2" on "$1" "ss -Hltn | grep -F '$2:7789' > /dev/null"; }
# killed HOST AT COMMAND: kills the command after that call of systemctl, and lets no rescue run
killed() { run "$1" ": > calls; ! PATH=/root/hooks:\$PATH RESCUE=no SIGNAL=KILL AT=$2 $3"; }
# on_both COMMAND: runs it on pbx-a and pbx-b, with the host's number in place of each %
on_both() { run pbx-a "${1//%/1}" && run pbx-b "${1//%/2}"; }

three_hosts() {
    create pbx-a=10.0.0.1 pbx-b=10.0.0.2 pbx-c=10.0.0.3
    power_off pbx-c
    expect_wrapped pbx-a "pbx-c cannot be checked" "! $protect"
    power_on pbx-c
    wait_for 20 "pbx-c is back" on pbx-a "$protect --dry-run > /dev/null 2>&1"
    expect_wrapped pbx-a 'pbx-c: spare_addresses = ["192.0.2.13:7789"]' "$protect"
    power_off pbx-c
    run pbx-b "$join"
    power_on pbx-c
    wait_for 20 "pbx-c is back" on pbx-c "$join --dry-run > /dev/null 2>&1"
    run pbx-c "$join"
    have_spares 192.0.2.1{1,2,3}
    listens pbx-c 192.0.2.13
}

witness_and_kills() {
    two_hosts
    killed pbx-a 1 "$protect"
    run pbx-a "$join"
    expect_wrapped pbx-b "contradicts the config of pbx-a" "! $join --no-spare-path"
    killed pbx-b 1 "$join"
    run pbx-b "$join"
    have_spares 192.0.2.1{1,2}
    run pbx-w "cmp $file first.toml && replctl status --all"

    # A repeated run, here for a new directory, does not bring back a path that was removed.
    on_both "sed -i /^spare_addresses/d $file && replctl adjust && mkdir -p /opt/more"
    run pbx-b "systemctl stop replicator-failover@pbx"
    run pbx-a "sed -i 's|^directories = \[|&\"/opt/more\", |' $file && $join"
    run pbx-b "$join"
    have_spares
}

# Between the runs on two hosts, only one of them listens at its spare address.
half_done() {
    local since=$EPOCHSECONDS names_config="replctl status | grep 'does not listen at' > /dev/null"
    two_hosts
    run pbx-a "$protect"
    wait_for 10 "pbx-a names the config of pbx-b" on pbx-a "$names_config"
    run pbx-b "$join"
    have_spares 192.0.2.1{1,2}
    wait_for 10 "the spare path has worked" on pbx-a "grep -qsF 192.0.2.12 /var/lib/replicator/pbx/paths.json"
    run pbx-b "$revert"
    wait_for 10 "pbx-a names the config of pbx-b again" on pbx-a "$names_config"
    run pbx-b "$join"
    have_spares 192.0.2.1{1,2}
    on_both "! journalctl -u repld@pbx --since @$since | grep -E 'path-lost|never worked'"
}

declined() {
    two_hosts
    killed pbx-a 1 "$protect"
    run pbx-a "$join --no-spare-path && $join && $has_no_port"
    run pbx-b "$join && $has_no_port"
    have_spares
}

one_network() {
    create pbx-a=192.0.2.11 pbx-b=192.0.2.12 pbx-w=203.0.113.5
    run pbx-a "$protect > said && ! grep spare said"
    run pbx-b "$join"
    have_spares
}

obstacles() {
    two_hosts
    run pbx-a "printf '[tls]\ninsecure = true\n' >> $file"
    expect_wrapped pbx-a "because the config allows connections without TLS" "$protect --dry-run"
    run pbx-a "cp first.toml $file && ip address add 198.18.0.11/24 dev eth1"
    expect_wrapped pbx-a "198.18.0.11 is not a private address" "$notes --address 198.18.0.10/24 --dry-run"
    run pbx-a "ip address del 198.18.0.11/24 dev eth1 && ip address add 172.16.0.11/24 dev eth1"
    expect_wrapped pbx-a "pbx-b reports no address of its own" "$notes --address 172.16.0.10/24 --dry-run"
    # The phones use the first address of pbx-a, which becomes the virtual one.
    run pbx-a "ip address add 172.16.0.21/24 dev eth1 valid_lft 900 preferred_lft 900"
    run pbx-b "ip address add 172.16.0.22/24 dev eth1 valid_lft 900 preferred_lft 900"
    expect_wrapped pbx-a "172.16.0.21 from DHCP" "$notes --address 172.16.0.11/24"
    expect_wrapped pbx-b "172.16.0.22 from DHCP" "$join"
    have_spares 172.16.0.2{1,2}
    cut_cable pbx-b replication
    wait_for 10 "the hosts use the spare path" on pbx-a "ss -Htn dst 172.16.0.22 > sockets && [ -s sockets ]"
    run pbx-a "! grep -F 172.16.0.11: sockets"
    mend_cable pbx-b replication
    have_spares 172.16.0.2{1,2}
}

ipv6() {
    local force="replctl promote --force"
    two_hosts
    on_both "sysctl net.ipv6.conf.eth1.{use_tempaddr=2,accept_dad=0} && ip address add fd00::1%/64 dev eth1 nodad mngtmpaddr &&
        ip address show dev eth1 | grep ' temporary'"
    run pbx-a "$notes --address fd00::10/64"
    run pbx-b "$join"
    have_spares '[fd00::11]' '[fd00::12]'
    listens pbx-b '[fd00::12]'

    cut_cable pbx-b replication
    run pbx-a "ip -6 rule add ipproto 6 to fd00::/64 blackhole"
    wait_for 20 "the force is refused" on pbx-b "! $force 2> said < /dev/null && grep -qF 'pbx-a (02:00:00:00:01:01) is running, and answers for fd00::10' said"
    run pbx-a "ip -6 rule del ipproto 6 to fd00::/64 blackhole"
    mend_cable pbx-b replication
    have_spares '[fd00::11]' '[fd00::12]'
    run pbx-a "replctl service stop"
    outside ip address add fd00::10/64 dev br1 nodad
    expect_wrapped pbx-b "warning: 02:00:00:00:01:fe answers for fd00::10" "{ $force < /dev/null; [ \$? = 2 ]; }"
    outside ip address del fd00::10/64 dev br1
    run pbx-a "replctl service start"
}

[ $# != 0 ] || set -- three_hosts witness_and_kills half_done declined one_network obstacles ipv6
need_root
scratch
fetch_debian
set_up
for case in "$@"; do
    say "$case"
    "$case" || die "$case"
    remove
done
say "all cases have passed"
