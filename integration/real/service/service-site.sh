# shellcheck shell=bash disable=SC2154,SC2034
# The machines of the scripts in this folder, which have no phone system. Source this file after lib.sh.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"

# boot_service_hosts NAME...: also creates $T/units, for the units of the script's service
boot_service_hosts() {
    local n
    need_root
    scratch
    fetch_debian
    make_machines "$debian" "$@"
    watch_addresses
    mkdir "$T/units"
    for n in "$@"; do without_phone_system "$n"; done
    power_on "$@"
    printf '[Service]\nStandardError=append:/failover.log\n' > "$T/log.conf"
    for n in "$@"; do
        put "$n" /etc/systemd/system/replicator-failover@.service.d -m644 "$T/log.conf"
        # `die` prints the end of this file.
        ln -s "$T/$n/changes/failover.log" "$T/$n-failover.log"
    done
}

# create_nodes VOLUME=SIZE...: installs the product and $T/units on three hosts, and starts repld. The
# keys of [service] are on stdin. The phones' network also gets IPv6.
create_nodes() {
    local n
    {
        print_config 32MiB "$@"
        printf '[policy]\nmemory = "64MiB"\nlease_ms = 4500\n[tls]\ninsecure = true\n[service]\n'
        cat
    } > "$T/pbx.toml"
    outside ip address add 2001:db8::fe/64 dev br1 nodad
    for n in "${names[@]}"; do
        put "$n" /usr/sbin "$bin"/{repld,replctl}
        put "$n" /etc/systemd/system -m644 "$here"/../../tools/packaging/systemd/{repld,replicator-failover,replicator-web}@.service "$T"/units/*
        put "$n" /etc/replicator -m600 "$T/pbx.toml"
        run "$n" "ip address add 2001:db8::${number_of[$n]}/64 dev eth1 nodad && replctl create && systemctl start repld@pbx"
    done
}

addresses=(192.0.2.10 2001:db8::10)
holders() { address_history "$1" | tail -n 1 | cut -s -d ' ' -f 2-; }
addresses_are_on() { [ "$(holders "${addresses[0]}"),$(holders "${addresses[1]}")" = "$1,$1" ]; }
# await GLOB: waits for that verdict on pbx-a
await() { wait_for 30 "status says: $1" says pbx-a "$1"; }
