# shellcheck shell=bash disable=SC2154,SC2034
# Two hosts and a witness for audit.sh, compose.sh and containers.sh. Source this file after lib.sh.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
debian_name=containers
debian_packages+=(docker.io docker-compose podman busybox-static postgresql)
# Since Debian 13, Docker only recommends its client.
[ "$debian_release" = 12 ] || debian_packages+=(docker-cli)
address=192.0.2.10
file=/etc/replicator/pbx.toml

both() { run pbx-a "$1" && run pbx-b "$1"; }

# set_up_hosts UNIT...: boots the machines with these units masked, and creates the replicated disk.
# "postgresql" includes the unit of its cluster.
set_up_hosts() { make_hosts; install_hosts "$@"; }
make_hosts() {
    local n unit
    need_root
    scratch
    fetch_debian
    make_machines "$debian" pbx-a pbx-b pbx-w
    # Other scripts may share the root, so whiteouts in the machines' overlays disable the servers.
    for unit in "$debian"/etc/systemd/system/*.wants/{asterisk,mariadb,postgresql,docker,containerd,podman}*; do
        [ -L "$unit" ] || continue
        for n in "$T"/pbx-{a,b,w}/changes"${unit#"$debian"}"; do
            mkdir -p "${n%/*}"
            mknod "$n" c 0 0 || die "cannot disable ${unit##*/}"
        done
    done
    # `die` prints the end of these logs.
    for n in pbx-a pbx-b; do ln -s "$T/$n/changes/failover.log" "$T/$n-failover.log"; done
}
install_hosts() {
    local n unit init="replctl init pbx --volume data=384MiB --start"
    init+=" --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 --repl-witness pbx-w=203.0.113.5"
    power_on pbx-a pbx-b pbx-w
    put pbx-w /usr/bin "$bin/repl-witness"
    put pbx-w /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/witness/*.service
    run pbx-w "systemctl enable --now repl-witness"
    for n in pbx-a pbx-b; do
        put $n /usr/sbin "$bin"/{repld,replctl}
        put $n /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/systemd/*
        for unit in "$@"; do
            [ "$unit" != postgresql ] || unit+=" postgresql@$(postgresql_version)-main"
            run $n "systemctl mask $unit"
        done
        printf '[Service]\nStandardError=append:/failover.log\n' > "$T/log.conf"
        put $n /etc/systemd/system/replicator-failover@.service.d -m644 "$T/log.conf"
        run $n "$init"
        init=$(init_for_others < "$T/commands.log")
    done
    on pbx-a "replctl certs witness" | run pbx-w "repl-witness add"
}

# set_up_site UNIT...: like set_up_hosts, with a small Asterisk and a small MariaDB
set_up_site() { make_hosts; install_site "$@"; }
install_site() {
    install_hosts "$@"
    both "(echo '[modules]'; printf 'load = res_%s.so\n' pjproject sorcery_{config,memory,astdb} pjsip) > /etc/asterisk/modules.conf"
    both "printf '[udp]\ntype=transport\nbind=0.0.0.0\n' > /etc/asterisk/pjsip.conf"
    both "rm $mariadb_data/ib_logfile0 && printf '[mysqld]\ninnodb_log_file_size=8M\n' > /etc/mysql/conf.d/small.cnf"
    both "rm -r ${mariadb_data:?}/* && mariadb-install-db --user=mysql > /dev/null"
}

serves() { wait_for 120 "$1 serves, and all is well" says "$1" "pbx is ok: $1 serves"; }
# Waits until all is well, and sets $active and $standby.
find_roles() {
    wait_for 120 "all is well" says pbx-a "pbx is ok: pbx-? serves"
    active=pbx-a standby=pbx-b
    grep -q "ok: pbx-a serves" "$T/status.log" || active=pbx-b standby=pbx-a
}
move_to() { run "$1" "replctl move $1" && serves "$1"; }
is_clean() { run "$1" "(replctl check || :) | grep ' audit ' > audit; cat audit; grep -q ^ok audit"; }

# finds HOST TEXT: waits until the verdict and `check` on that host have the finding
finds() {
    wait_for 60 "the status has '$2'" says "$1" "pbx is degraded*on $1,* $2"
    run "$1" "(replctl check || :) | grep -- '$2.*not-replicated'"
}


# answers_sip IP: whether a request from the phones' network gets a response, from any address
answers_sip() {
    outside python3 - "$1" 2> /dev/null << 'END'
import socket, sys, uuid
s, tag = socket.socket(type=socket.SOCK_DGRAM), uuid.uuid4().hex
s.settimeout(2)
s.sendto(f"OPTIONS sip:pbx SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.1;rport;branch=z9hG4bK{tag}\r\n"
         f"From: <sip:t@t>;tag=1\r\nTo: <sip:pbx>\r\nCall-ID: {tag}\r\nCSeq: 1 OPTIONS\r\n\r\n".encode(), (sys.argv[1], 5060))
s.recv(1)
END
}

# is_silenced_and_continues HOST: takes the lease away for a while, but leaves the phones' network
is_silenced_and_continues() {
    local pid own=192.0.2.1${number_of[$1]}
    pid=$(asterisk_pid "$1") || die "Asterisk does not run"
    wait_for 20 "Asterisk answers at the host's own address" answers_sip "$own"
    cut_cable pbx-w internet
    cut_paths "$1"
    wait_for 30 "the address goes" on "$1" "! ip address | grep -F $address/ > /dev/null"
    ! answers_sip "$own" || die "Asterisk answers without a lease"
    mend_paths "$1"
    mend_cable pbx-w internet
    serves "$1"
    run "$1" "[ $(asterisk_pid "$1") = $pid ]"
}

# is_killed_after_cut HOST OTHER: cuts the active host off until the other one serves
is_killed_after_cut() {
    local cable
    for cable in phones replication; do cut_cable "$1" $cable; done
    wait_for 120 "$2 takes over" answers_sip $address
    for cable in phones replication; do mend_cable "$1" $cable; done
    wait_for 60 "the servers of $1 end" on "$1" "! pidof -q asterisk mariadbd"
    wait_for 60 "$1 unmounts the volume" on "$1" "! grep -q ' /srv/pbx ' /proc/mounts"
    serves "$2"
}

warns() { wait_for 30 "the status has '$1'" says "$active" "pbx is degraded*$1"; }

install_compose_2() {
    local n dir=${debian%/*}/compose-2
    need micromamba
    [ -x "$dir/bin/docker-compose" ] || micromamba create -qy -p "$dir" -c conda-forge docker-compose=2 > "$T/fetch.log" 2>&1 ||
        skip "cannot fetch Compose 2"
    for n in pbx-a pbx-b; do put $n /usr/local/bin "$dir/bin/docker-compose"; done
    both "docker-compose version --short | grep '^2'"
}

# advised HOST FILE TEXT: runs the command at the end of the line with that text
advised() { run "$1" "grep -F -- '$3' $2 | sed -E 's/.*[:,] (and )?run //; s/ *[[(]risky-host.*//' | tee advice && bash -e advice"; }
has_no_warning() { run "$1" "(replctl check || :) > checked; grep ' service ' checked && ! grep '^WARN *service .*risky-host' checked"; }
