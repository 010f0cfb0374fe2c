# shellcheck shell=bash disable=SC2034,SC2154
# Three hosts in namespaces that run tools/manager/pbx, set up as in docs/guides/pbx.md. Source this file
# after cluster-install.sh.

vip=192.168.1.100
data_hosts=("${names[@]}")
# Not empty if Pacemaker runs the service instead of `replctl auto-failover`.
pacemaker=
# The timeouts in [policy]. The disk timeout is long because all nodes share one disk with other
# tests.
timeouts='disk_timeout_ms = 30000'

# said LANGUAGE NAME: prints a block of docs/guides/pbx.md
# run_said HOST NAME: runs such a block on the host
said() { page=$(realpath "$here/../../docs/guides/pbx.md") block "$@"; }
run_said() { said sh "$2" > "$T/$2.sh" && enter "$1" sh -ex "$T/$2.sh" > "$T/$2.log" 2>&1 || die "$2, as docs/guides/pbx.md has it"; }

# Creates the network, and the files that all hosts share.
install_pbx() {
    need_root
    need nbdfuse losetup fusermount3 mkfs.ext4 blkid setpriv arping corosync-keygen \
        kamailio kamcmd rtpengine redis-server sipp baresip dnsmasq
    [ -z "$pacemaker" ] || need corosync pacemakerd crm crm_mon crm_verify crmadmin xmllint
    [ -e /dev/fuse ] || skip "no /dev/fuse"
    ls /usr/lib/*/kamailio/modules/db_postgres.so > /dev/null 2>&1 || skip "no package kamailio-postgres-modules"
    pgbin=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
    [ -x "$pgbin/postgres" ] || skip "no PostgreSQL server"
    scratch
    # The database, the SIP server and the recorder run as their own users, which need access.
    chmod 755 "$T"

    network
    config=$T/pbx.toml
    {
        # The volume data is that of install.md. pbx-setup.sh tests the steps that add the rest to a
        # running cluster.
        DATA_DIR=$T/%n/data print_config 128MiB data=512MiB
        said toml volumes | sed "s/256GiB/128MiB/"
        volume_lines probe 4MiB
        printf '\n[policy]\nmemory = "96MiB"\n%s\n\n[tls]\ninsecure = true\n' "$timeouts"
    } > "$config"
    lay_out
    # The stand-in for apt-get only checks that the packages are installed.
    printf '#!/bin/sh\nshift && exec dpkg-query -W "$@"\n' > "$T/usr/sbin/apt-get"
    chmod 755 "$T/usr/sbin/apt-get"
    # Save the settings as a Windows editor would, with a BOM and CRLF.
    {
        printf '\xef\xbb\xbf'
        { said sh env && printf '%s\n' 'DATA_DEVICE = "/run/host/disk0"' "RECORDINGS_DEVICE='/run/host/disk1'"; } | sed 's/$/\r/'
    } > "$T/etc/replicator/pbx.env"
    configure_corosync
}

# Boots the hosts, and starts the phone system.
boot_pbx() {
    local n
    say "three hosts boot, and the phone system is put on their disk"
    at_end "all_off"
    for n in "${names[@]}"; do
        build_host "$n"
        power_on "$n"
    done
    for n in "${names[@]}"; do wait_for 30 "$n answers" enter "$n" replctl status > /dev/null 2>&1; done
    run_said "${names[0]}" packages
    run_said "${names[0]}" setup
    if [ -n "$pacemaker" ]; then
        enter "${names[0]}" replctl demote || die "demote"
        pacemaker_joins
    else
        for n in "${names[@]}"; do run_said "$n" start; done
    fi
}

# has_address HOST: whether the host is up and has the virtual address
has_address() { has_power "$1" && enter "$1" ip -o address show dev eth1 | grep -qF " $vip/"; }
serves() {
    for active in "${names[@]}"; do has_address "$active" && return; done
    return 1
}
# Whether both other hosts have caught up. Only then may the next host be lost.
is_whole() {
    local n
    for n in "${names[@]}"; do [ "$n" = "$active" ] || caught_up "$n" "$active" || return; done
}
node_launcher=enter
