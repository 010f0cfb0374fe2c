# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120
# The site of managed.sh, and the checks that its situations share. Source this file after lib.sh.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/cluster-page.sh"
. "$here/release/released-build.sh"

layout=${LAYOUT:-three} cluster_shell=${CLUSTER_SHELL:-crm}
debian_name=pacemaker debian_suites=("${debian_suites[0]}")
debian_packages=(
    systemd systemd-sysv dbus iproute2 procps kmod e2fsprogs libnbd-bin fuse3 nbd-client
    corosync corosync-qdevice corosync-qnetd pacemaker pacemaker-cli-utils resource-agents psmisc iputils-arping crmsh pcs postgresql
)
# $hosts run Pacemaker.
machines=("${names[@]}") hosts=("${names[@]}") data_hosts=("${names[@]}")
case $layout in
    three | kernel) ;;
    witness) data_hosts=(pbx-a pbx-b) ;;
    qdevice) machines=(pbx-a pbx-b pbx-w) hosts=(pbx-a pbx-b) data_hosts=(pbx-a pbx-b) ;;
    pair) machines=(pbx-a pbx-b) hosts=(pbx-a pbx-b) data_hosts=(pbx-a pbx-b) ;;
    *) die "there is no layout $layout" ;;
esac

# Adapts the guide's text to this site, and makes the changes that the guide names for its layout.
adapted() {
    local edits=(-e 's/192.168.1.100/192.0.2.10/g; s/192.168.1\./192.0.2.1/g; s/32GiB/256MiB/; s/-u hacluster/& -p for-this-site/')
    edits+=(-e 's/--undo 40GiB/--undo 64MiB/')
    case $layout in
        witness) edits+=(-e 's/--node pbx-c/--witness pbx-c/') ;;
        qdevice) edits+=(-e 's/--node pbx-c=[^ ]*/--repl-witness pbx-w=203.0.113.5/; s/ pbx-c\( addr=[^ ]*\)*//') ;;
        pair) edits+=(-e 's/--node pbx-c=[^ ]* //; s/ pbx-c\( addr=[^ ]*\)*//') ;;
    esac
    # One emulated processor can pause for seconds.
    if [ "$layout" = kernel ]; then edits+=(-e 's/\(token[=:] *\)1000/\110000/'); else edits+=(-e 's|/dev/nbd0|/dev/pbx-data|g'); fi
    [ -z "${DATABASE:-}" ] || edits+=(-e 's/--volume data/--volume db=256MiB &/'
        -e "s|--unit asterisk|--mount db=/var/lib/postgresql --unit postgresql@$(postgresql_version)-main &|")
    sed "${edits[@]}"
}
# typed HOST NAME: runs that block of the guide
typed() {
    local lines
    lines=$(block sh "$2") || exit
    run "$1" "set -e; $(adapted <<< "$lines")"
}
each() { local n; for n in "${hosts[@]}"; do run "$n" "$1"; done; }
# gives HOST CODE COMMAND [PATTERN...]: whether the command has that exit code, and prints all patterns.
# Its output stays in $T/said.log.
gives() {
    local pattern
    (on "$1" "$3") > "$T/said.log" 2>&1
    [ $? = "$2" ] || return
    for pattern in "${@:4}"; do grep -qe "$pattern" "$T/said.log" || return; done
}
expect() { gives "$@" || die "on $1, $3 should exit $2 and say: ${*:4}"$'\n'"$(cat "$T/said.log")"; }

# install_product HOST PROGRAMS SOURCE: replaces each file by a rename, as the package does
install_product() {
    put "$1" /new/sbin "$2"/repl{d,ctl,-fence} "$3/tools/fence/reset-when-fenced"
    put "$1" /new/units "$3"/tools/packaging/systemd/*
    put "$1" /new/agents "$3"/tools/pacemaker/ocf/*
    run "$1" "set -e; cd /usr/lib; mkdir -p ocf/resource.d/replicator; chmod 644 /new/units/*; ln -s repl-fence /new/sbin/fence_repl
        mv /new/sbin/* /usr/sbin; mv /new/units/* systemd/system; mv /new/agents/* ocf/resource.d/replicator; sh -s configure" \
        < "$3/tools/packaging/debian/replicator.postinst"
}

boot_machines() {
    local n unit files
    scratch
    fetch_debian
    make_machines "$debian" "${machines[@]}"
    for n in "${machines[@]}"; do
        files=$T/$n/changes
        printf '%s\n' '127.0.0.1 localhost' '10.0.0.1 pbx-a' '10.0.0.2 pbx-b' '10.0.0.3 pbx-c' > "$files/etc/hosts"
        # A device 0:0 hides a file of the lower layer, so these units are not enabled.
        mkdir -p "$files/etc/systemd/system/multi-user.target.wants"
        for unit in corosync{,-qdevice,-qnetd} pacemaker pcsd{,-ruby} postgresql; do
            mknod "$files/etc/systemd/system/multi-user.target.wants/$unit.service" c 0 0
        done
        install -D "$here/pacemaker/managed-writer" "$files/usr/local/bin/writer"
        printf '[Service]\nExecStart=/usr/local/bin/writer\n[Install]\nWantedBy=multi-user.target\n' > "$files/etc/systemd/system/asterisk.service"
    done
    if [ "$layout" = kernel ]; then give_own_kernel pbx-a && ln -s pbx-a/share "$T/storage"; else mkdir "$T/storage"; fi
    : > "$T/storage/acks"
    power_on "${machines[@]}"
    [ "$layout" != kernel ] || run pbx-a "ln -s /share /mnt/backup"
    for n in "${hosts[@]}"; do
        if [ -n "${RELEASED:-}" ]; then install_product "$n" "$released/ci" "$released/source"; else install_product "$n" "$bin" "$root"; fi
    done
}

corosync_by_pcs() {
    local n
    for n in "${machines[@]}"; do run "$n" "echo hacluster:for-this-site | chpasswd && pcs cluster destroy --force && systemctl start pcsd"; done
    typed pbx-a corosync
    if [ "$layout" = qdevice ]; then
        run pbx-w "systemctl enable --now corosync-qnetd"
        wait_for 30 "all hosts are online" all_online
        typed pbx-a qdevice
    fi
    for n in "${machines[@]}"; do run "$n" "systemctl stop pcsd pcsd-ruby"; done
}
corosync_by_file() {
    local n
    if [ "$layout" = pair ]; then
        sed -z 's/  node {\n    name: pbx-c[^}]*}\n//; s/corosync_votequorum/&\n  two_node: 1/'
    else
        cat
    fi < "$here/cluster-corosync.conf" | adapted > "$T/corosync.conf"
    head -c 256 /dev/urandom > "$T/authkey"
    for n in "${hosts[@]}"; do put "$n" /etc/corosync "$T"/{corosync.conf,authkey}; done
    each "systemctl enable --now corosync pacemaker"
}
all_online() { on pbx-b "crm_mon -1 | grep 'Online: . ${hosts[*]} '" > /dev/null 2>&1; }
start_corosync() {
    if [ "$cluster_shell" = pcs ] || [ "$layout" = qdevice ]; then corosync_by_pcs; else corosync_by_file; fi
    wait_for 30 "all hosts are online" all_online
    # Each host sees the load of all, and Pacemaker would run one action at a time.
    run pbx-b "crm_attribute -n load-threshold -v 5000% && crm_attribute -n node-action-limit -v 16"
}

create_disk() {
    local n command
    command=$(block sh init | adapted)
    expect pbx-a 0 "$command"
    command=$(init_for_others < "$T/said.log")
    for n in "${hosts[@]:1}"; do run "$n" "$command"; done
    if [ "$layout" = qdevice ]; then
        put pbx-w /usr/bin "$bin/repl-witness"
        put pbx-w /usr/lib/systemd/system "$root/tools/packaging/witness/repl-witness.service"
        run pbx-w "sh -s configure && systemctl enable --now repl-witness" < "$root/tools/packaging/witness/postinst"
        on pbx-a "replctl certs witness" 2> /dev/null | run pbx-w "repl-witness add" || exit
    fi
    for n in "${data_hosts[@]}"; do typed "$n" disable; done
    typed pbx-a first
    run pbx-a "install -d -o nobody /var/{lib,log,spool}/asterisk"
    typed pbx-a copy
    run pbx-a "runuser -u nobody -- touch /srv/pbx/var/{lib,log,spool}/asterisk/own && rm -r /srv/pbx/var /var/{lib,log,spool}/asterisk"
    typed pbx-a last
    [ -n "${DATABASE:-}" ] || return 0
    run pbx-a "set -e; $(block sh first | adapted | sed 's/attach data/attach db/'); cp -a /var/lib/postgresql/. /srv/pbx"
    typed pbx-a last
}

configure() {
    if [ "$layout" = kernel ]; then
        on pbx-a "$(block sh crm | adapted | head -n 1) && cat pbx.crm" > "$T/pbx.crm" 2> "$T/said.log" || die "replctl pacemaker"
    else
        typed pbx-a "$cluster_shell"
        return
    fi
    # The hosts without the module use nbdfuse, behind the same name.
    [ "$layout" != kernel ] || sed -i 's/^primitive disk [^ ]* /&params 2: rule #uname ne pbx-a client=fuse /' "$T/pbx.crm"
    echo 'location first ms_repl role=Promoted rule -inf: #uname ne pbx-a' >> "$T/pbx.crm"
    put pbx-b /root "$T/pbx.crm"
    run pbx-b "crm -F configure load update pbx.crm"
    wait_for 60 "pbx-a serves" serves pbx-a
    run pbx-b "crm -F configure delete first"
}

set_up() {
    [ -z "${RELEASED:-}" ] || (scratch && build_released) || exit
    boot_machines
    start_corosync
    create_disk
    configure
}

# The writer's lines have the time, the host, and the id of its start.
last_host() { tail -n 1 "$T/storage/acks" | cut -d ' ' -f 2; }
starts() { cut -d ' ' -f 3 "$T/storage/acks" | uniq | wc -l; }
has_restarted() { [ "$(starts)" -gt "$1" ]; }
# serves [HOST]: whether a further line is acknowledged within a second
serves() {
    local before
    before=$(wc -l < "$T/storage/acks")
    sleep 1
    [ "$(wc -l < "$T/storage/acks")" -gt "$before" ] && [[ $(last_host) == "${1:-}"* ]]
}
has_left() { serves && [ "$(last_host)" != "$1" ]; }
is_idle() { run "$1" "crm_resource --wait --timeout 300s"; }

# sends_from HOST ADDRESS: whether that is the source of its traffic to a phone, and beyond the router
sends_from() { gives "$1" 0 "ip route get 192.0.2.77; ip route get 203.0.113.1" "^192.0.2.77 dev eth1 src $2 " "via 192.0.2.1 dev eth1 src $2 "; }
# host_routes HOST: prints its routes, without those of ocf:replicator:source
host_routes() { on "$1" "ip route | grep -v ' proto 82 ' | sort"; }

is_whole() {
    serves && on "$(last_host)" "replctl status --all" > "$T/status.log" 2>&1 &&
        grep -q '^pbx is ok' "$T/status.log" && ! grep -q '\[pacemaker-' "$T/status.log"
}
# Sets $active, $standby and $others, which are the further data hosts.
settle() {
    wait_for 40 "the cluster is whole" is_whole
    is_idle pbx-b
    active=$(last_host)
    mapfile -t others < <(printf '%s\n' "${data_hosts[@]}" | grep -vx "$active")
    standby=${others[0]}
    run "$active" "cp /mnt/backup/acks . && test -s /srv/pbx/lines && ! grep -avxFf /srv/pbx/lines acks"
}

# undisturbed COMMAND...: fails the test if the command, or Pacemaker's reaction, restarts the service
undisturbed() {
    local before
    before=$(starts)
    "$@"
    is_idle "$active"
    settle
    [ "$(starts)" = "$before" ] || die "the service was restarted by: $*"$'\n'"$(last_decisions)"
}
# Prints the failures that Pacemaker has seen last, and its actions.
last_decisions() {
    local n
    for n in "${hosts[@]}"; do
        on "$n" "grep -hE 'Actions:|Unexpected result|[Tt]imed [Oo]ut' /var/log/pacemaker/pacemaker.log | tail -n 30"
    done
}

# shut_down HOST: the bound is below the wait of the shutdown guard
shut_down() {
    on "$1" "systemctl poweroff --no-block" || :
    wait_for 30 "$1 shuts down" is_empty "$1"
    power_off "$1"
}

# follow_check HOST: runs the commands that replctl check gives for Pacemaker, until it has no warning
follow_check() {
    local command
    for _ in 1 2 3 4; do
        ! gives "$1" 0 "replctl check" '^ok  *pacemaker' || return 0
        while read -r -u 3 command; do run "$1" "$command"; done 3< <(pacemaker_repairs < "$T/said.log")
    done
    die "the commands of replctl check leave a warning"
}
# follow_status HOST: runs there the commands that the verdict gives against Pacemaker's obstacles, if it has any
follow_status() {
    # On a busy machine, Pacemaker may not answer in time for one verdict.
    wait_for 60 "the verdict on $1 is ok, or has commands for Pacemaker" keep_commands_of_status "$1"
    run "$1" "set -e; $(< "$T/commands-of-status")"
}
keep_commands_of_status() {
    local verdict
    verdict=$(on "$1" "replctl status --all")
    sed -n '/\[pacemaker-blocks\]$/,/^$/s/^    \(c[ri][mb]\)/\1/p' <<< "$verdict" > "$T/commands-of-status"
    [[ -s $T/commands-of-status || $verdict == "pbx is ok:"*"Pacemaker would move"* ]]
}
