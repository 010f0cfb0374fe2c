#!/bin/bash
# Protects and upgrades a stand-in for PortSIP PBX 22, with real Docker and Compose 2. Needs micromamba.
#
#   portsip.sh [--list | NAME...]   the situations in portsip/, or only the named ones
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
. "$here/situations.sh"

image=127.0.0.1:5000/pbx data=/var/lib/portsip/pbx record=/var/lib/replicator-compose/pbx.json
script="cd /opt/portsip && /bin/sh pbx_ctl.sh"
services="callmanager database $(echo media{1..6})"

runs() { [ "$(on "$active" "docker ps --format '{{.Names}}' | sed s/portsip.// | sort | xargs")" = "$1" ]; }
answers_with() { [ "$(outside curl -q -sf --noproxy '*' -m 10 "http://$address:7000/version")" = "$1" ]; }

set_up() {
    local n
    need curl
    set_up_hosts asterisk mariadb postgresql
    install_compose_2
    cat > "$T/firewall-cmd" << 'END'
#!/bin/sh
case $* in
    *--add-service=portsip-pbx) touch /run/ports-open ;;
    --query-service=portsip-pbx) [ -e /run/ports-open ] ;;
esac
END
    for n in pbx-a pbx-b; do
        put $n /opt/portsip "$here/audit/stand-ins/pbx_ctl.sh"
        put $n /usr/local/bin "$T/firewall-cmd" "$here/audit/registry.py"
    done
    both "rm /usr/bin/podman && mkdir -p /etc/docker .docker/cli-plugins && ln -s /usr/local/bin/docker-compose .docker/cli-plugins &&
        echo '{\"storage-driver\": \"vfs\"}' > /etc/docker/daemon.json && systemd-run registry.py && systemctl enable --now docker"
    for n in pbx-a pbx-b; do wait_for 10 "the registry of $n listens" on $n "ss -Hltn sport 5000 | grep -q ."; done
    run pbx-a "$script run $image:1 && docker run -d --name portsip.sbc --network none $image:1 busybox sleep 9999"
    run pbx-a "replctl protect --yes --address $address/24 --container pbx --probe tcp:$address:7000 2>&1 | tee plan"
    run pbx-a "grep 'add --container portsip.sbc' plan && ! grep 'firewalld\|sysctl' plan && docker rm -f portsip.sbc"
    run pbx-b "docker pull $image:1 && replctl protect --yes 2>&1 | tee plan && (replctl check || :) | grep firewalld"
    advised pbx-b plan "kernel setting"
    advised pbx-b plan firewalld
    has_no_warning pbx-b
}

settle() {
    find_roles
    runs "$services" || die "the project lacks a container, or has a further one"
}

run_situations "$@"
