# shellcheck shell=bash disable=SC2154,SC2034
# A site is a phone system with its own switch, and a phone that holds a call with audio. It has
# either one unprotected host, or two hosts and a witness. Source this file after lib.sh. The
# functions act on the site in $T, so a script can run several.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/asterisk/calls.sh"

address=192.0.2.10
# The directory with the unit files that belong to the programs in $bin.
tools=$here/../../tools
exec < /dev/null

need_site() {
    need_root
    need sipp journalctl mkfs.ext4 /usr/bin/python3
    scratch
    fetch_debian
}

# Moves $T to memory, so that a disk stalls only when the test stalls it.
keep_in_memory() {
    mount -t tmpfs -o mode=711 tmpfs "$T" || skip "cannot mount a tmpfs"
    at_end "umount -l $T"
}

# make_site LABEL MACHINE...: creates the machines. Their logs are kept in target/test-logs/LABEL.
make_site() {
    make_machines "$debian" "${@:2}"
    at_end "T=$T keep_site_logs $*"
    watch_addresses
    # A bridge without any port loses its carrier, which would lengthen a single host's silence.
    outside ip link add spare up master br1 type veth peer name spare-end && outside ip link set spare-end up || die "no spare port"
    # The phones keep an ARP entry for an hour, so only an announcement leads them to another host.
    outside sysctl -q net.ipv4.neigh.br1.{base_reachable_time_ms=3600000,delay_first_probe_time=3600}
}

keep_site_logs() {
    local n to=${CARGO_TARGET_DIR:-$here/../../target}/test-logs/$1
    rm -rf "$to" && mkdir -p "$to" && cp "$T"/*.log "$T/addresses" "$to/"
    for n in "${@:2}"; do
        if has_own_kernel "$n"; then cat "$T/$n/share/journal"; else journal "$n"; fi > "$to/journal-$n.log"
    done
}

is_cluster() { [ -d "$T/pbx-b" ]; }
hosts() { echo pbx-a; ! is_cluster || echo pbx-b; }

# Gives each host a disk of its own, which can stall or fill up.
make_disks() {
    local n
    for n in $(hosts); do
        truncate -s 6G "$T/$n.disk" && mkfs.ext4 -q "$T/$n.disk" && mount -o loop "$T/$n.disk" "$T/$n/disk" || skip "no loop mounts"
        at_end "fsfreeze -u $T/$n/disk"
    done
}

# fit_into_guest HOST: keeps MariaDB from reserving 8 TiB of addresses, which a guest does not have.
# The standby gets the setting too, because the verdict compares the hosts.
fit_into_guest() {
    local dir
    for dir in "$T/$1" "$T/pbx-b"; do
        [ -d "$dir" ] || continue
        printf '[mariadbd]\nloose_innodb_buffer_pool_size_max = 128M\n' | install -D -m644 /dev/stdin "$dir/changes/etc/mysql/conf.d/guest.cnf"
    done
}

start_site() {
    boot_site
    start_held_call
}

# Boots the site, and protects it if it has a second host.
boot_site() {
    ! has_own_kernel pbx-a || fit_into_guest pbx-a
    if is_cluster; then
        without_phone_system pbx-w
        power_on pbx-a pbx-b pbx-w
        set_up_odbc pbx-b
    else
        power_on pbx-a
        set_up_single_host
    fi
    set_up_odbc pbx-a
    set_up_asterisk pbx-a
    run pbx-a "sed -i 's/^bind.*/bind = $address/' /etc/asterisk/pjsip.conf && ip address replace $address/24 dev eth1 && systemctl restart asterisk"
    ! is_cluster || protect_site
}

start_held_call() { dial_held_call; settle_site; }
dial_held_call() {
    : > "$T/call.log"
    (outside setsid "$here/asterisk/held_call.py" $address >> "$T/call.log" 2>&1 &)
}

# Puts the data on the host's disk, and adds the address at each boot.
set_up_single_host() {
    run pbx-a "bash -e" << END
cd /
systemctl stop asterisk mariadb
for directory in $mariadb_data /var/{lib,log,spool}/asterisk; do
    cp -a --parents \$directory /var/lib/replicator
    echo "/var/lib/replicator\$directory \$directory none bind" >> /etc/fstab
done
mkdir /etc/systemd/system/asterisk.service.d
printf '[Service]\nExecStartPre=ip address replace $address/24 dev eth1\n' > /etc/systemd/system/asterisk.service.d/address.conf
systemctl daemon-reload
mount -a
systemctl start mariadb
END
}

# install_product MACHINE: installs the files of its package
install_product() {
    if [ "$1" = pbx-w ]; then
        put "$1" /usr/bin "$bin/repl-witness"
        put "$1" /usr/lib/systemd/system -m644 "$tools/packaging/witness/repl-witness.service"
    else
        put "$1" /usr/sbin "$bin"/{repld,replctl}
        put "$1" /usr/lib/systemd/system -m644 "$tools"/packaging/systemd/*
    fi
    run "$1" "systemctl daemon-reload"
}

# protect_site [OPTION...]: runs the commands of the guide, and changes no setting
# shellcheck disable=SC2120
protect_site() {
    local n
    for n in pbx-a pbx-b pbx-w; do install_product $n; done
    run pbx-w "systemctl enable --now repl-witness"
    run pbx-a "replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5 --volume data=${volume_size:-512MiB} --start"
    run pbx-b "$(init_for_others < "$T/commands.log")"
    on pbx-a "replctl certs witness" | run pbx-w "repl-witness add" || exit
    run pbx-a "replctl protect --yes --address $address/24 --gateway 192.0.2.1 $*"
    run pbx-b "replctl protect --yes"
}

# Installs the programs of $bin on one machine after the other, as docs/guides/operate.md says.
update_site() {
    local n
    install_product pbx-w
    run pbx-w "systemctl restart repl-witness"
    for n in "$standby" "$active"; do
        settle_site
        install_product "$n"
        run "$n" "replctl restart && systemctl try-restart replicator-web@pbx replicator-reset@pbx"
    done
}

site_is_ok() { on pbx-b "replctl status --all" > "$T/status.log" 2>&1 && grep -q '^pbx is ok' "$T/status.log"; }
find_active() {
    active=pbx-a standby=pbx-b
    [[ $(address_history $address | tail -n 1) != *pbx-b ]] || active=pbx-b standby=pbx-a
}
database_runs() { find_active; on $active "systemctl -q is-active mariadb"; }

# Waits until the site is healthy, and the call has had audio for two more seconds.
settle_site() {
    ! is_cluster || wait_for 30 "the cluster is ok" site_is_ok
    wait_for 30 "MariaDB runs" database_runs
    wait_for 30 "the call has audio" has_audio_since "$(call_mark)"
}

# A mark is a position in the phone's log.
call_mark() { wc -l < "$T/call.log"; }
has_audio_since() { awk -v mark="$1" 'NR > mark { n = $1 == "audio" ? n + 1 : 0 } END { exit n < 4 }' "$T/call.log"; }
# call_since MARK: prints how often the call has ended, and the longest silence in seconds
call_since() {
    awk -v mark="$1" 'NR <= mark { next } $1 == "ended" { ended++ } $1 == "audio" && $2 > gap { gap = $2 }
        END { printf "%d %.1f\n", ended, gap }' "$T/call.log"
}

# count_records LABEL
count_records() { on "$active" "mariadb -Ne \"select count(*) from asteriskcdrdb.cdr where userfield like '$1'\""; }
has_records() { [ "$(count_records "$1")" -ge "$2" ]; }
# takes_calls LABEL: checks that a new call is answered, and gets its record
takes_calls() {
    dial 700 100 "$1"
    wait_for 10 "the call $1 has its record" has_records "$1" 1
}
