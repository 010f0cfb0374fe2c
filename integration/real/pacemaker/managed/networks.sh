# shellcheck shell=bash disable=SC2154
# The hosts get their networks from ifupdown, systemd-networkd and NetworkManager. Each one sends from
# the virtual address while it serves, and keeps its own routes, also when its manager sets them again.
spoils_site
[ "$layout" = three ] || skip "the situation needs three data hosts in namespaces"

install_manager() {
    offer_package "$2" "$1"
    run "$1" "printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d &&
        DEBIAN_FRONTEND=noninteractive dpkg -i $2/*.deb > /dev/null && rm /usr/sbin/policy-rc.d"
}
install_manager pbx-a ifupdown
run pbx-a "cat > /etc/network/interfaces" << END
auto eth0 eth1
iface eth0 inet static
    address 10.0.0.1/24
iface eth1 inet static
    address 192.0.2.11/24
    gateway 192.0.2.1
END
run pbx-b "cd /etc/systemd/network && printf '[Match]\nName=eth0\n[Network]\nAddress=10.0.0.2/24\n' > eth0.network &&
    printf '[Match]\nName=eth1\n[Network]\nAddress=192.0.2.12/24\nGateway=192.0.2.1\n' > eth1.network && systemctl enable systemd-networkd"
install_manager pbx-c network-manager
run pbx-c "cd /etc/NetworkManager/system-connections && umask 077 &&
    add() { nmcli --offline connection add type ethernet ifname \$1 ipv6.method disabled ipv4.method manual ipv4.addresses \${@:2} > \$1.nmconnection; } &&
    add eth0 10.0.0.3/24 && add eth1 192.0.2.13/24 ipv4.gateway 192.0.2.1"
# A machine boots with its addresses, but a manager must find its interfaces as a real boot leaves them.
each "printf '%s\n' [Unit] DefaultDependencies=no 'Before=network-pre.target sysinit.target' Wants=network-pre.target [Service] Type=oneshot \
    'ExecStart=ip '{'address flush dev eth'{0,1},'link set eth'{0,1}' down'} [Install] WantedBy=sysinit.target > /etc/systemd/system/unplug.service &&
    systemctl enable unplug"

typed "$active" stop
for n in "${hosts[@]}"; do shut_down "$n"; done
power_on "${hosts[@]}"
wait_for 30 "all hosts are online" all_online
expect pbx-a 0 "ip route show default" onlink
expect pbx-b 0 "ip route show default" "proto static"
expect pbx-c 0 "ip route show default" "proto static metric"
for n in "${hosts[@]}"; do host_routes "$n" > "$T/$n.routes"; done
run pbx-a "crm_attribute --name stop-all-resources --delete"
settle

are_routes_right() {
    local n source
    for n in "${hosts[@]}"; do
        [ "$n" = "$1" ] && source=192.0.2.10 || source=192.0.2.1${number_of[$n]}
        sends_from "$n" "$source" && host_routes "$n" | diff "$T/$n.routes" - > "$T/routes.log" || return
    done
}
declare -A renewal=([pbx-a]="ifdown eth1 && ifup eth1" [pbx-b]="networkctl reconfigure eth1" [pbx-c]="nmcli connection up ethernet-eth1")
for host in "${hosts[@]}"; do
    [ "$active" = "$host" ] || run "$host" "crm_resource --move -r g_pbx -N $host"
    wait_for 40 "$host serves" serves "$host"
    run "$host" "crm_resource --clear -r g_pbx"
    settle
    are_routes_right "$host" || die "the routes are wrong while $host serves"
    expect "$host" 0 "replctl check" '^ok  *pacemaker'
    # The manager removes the virtual address, so Pacemaker restarts the service.
    before=$(starts)
    run "$host" "${renewal[$host]}"
    wait_for 20 "the service restarts on $host" has_restarted "$before"
    settle
    are_routes_right "$active" || die "the routes are wrong after: ${renewal[$host]}"
done
