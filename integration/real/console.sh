# shellcheck shell=bash
# Three hosts on which the guides' commands run as printed: see console.py. Source this file in
# place of lib.sh.
#
# Each host is a bare host of namespaces.sh, with the paths of docs/guides/install.md. A script stands in
# for systemd.
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
. "$here/namespaces.sh"
need_root
need nbdfuse nbdcopy fusermount3 losetup mkfs.ext4 /usr/bin/python3
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch
guides=$(realpath "$here/../../docs/guides")

mkdir "$T/bin"
cat > "$T/bin/on" << END
#!/bin/bash
$(declare -p T && declare -f exec_on in_group)
exec_on "\$1" env -u RUST_LOG PATH="$T/bin:$(realpath "$bin"):$PATH" \\
    LOG="$T/\$1.log" bash -o pipefail -c "\$2"
END
cat > "$T/bin/type_on" << END
#!/bin/bash
$(declare -f confirmations)
# The test's volumes are smaller than those of the guides.
exec "$T/bin/on" "\$1" "\${2/48GiB/512MiB}" <<< "\$(confirmations "\$2")"
END
cat > "$T/bin/systemctl" << 'END'
#!/bin/bash
unit=${!#}
ready=(replctl status --json)
case $unit in
    repld@pbx) program=(repld) ;;
    repl-witness) program=(repl-witness serve --listen 203.0.113.5:7789) ready=(repl-witness list) ;;
    replicator-failover@pbx) program=(replctl auto-failover) ;;
    *) exit 5 ;;
esac
runs() { [ -e "/run/$unit.pid" ] && grep -qs '^State:.[^Z]' "/proc/$(cat "/run/$unit.pid")/status"; }
stop() {
    ! runs || kill "-$1" "$(cat "/run/$unit.pid")"
    while runs; do sleep 0.05; done
    rm -f "/run/$unit.pid"
}
start() {
    ! runs || return 0
    setsid "${program[@]}" >> "$LOG" 2>&1 < /dev/null &
    echo $! > "/run/$unit.pid"
    until "${ready[@]}" > /dev/null 2>&1; do
        runs || { tail -n 1 "$LOG" >&2; exit 1; }
        sleep 0.05
    done
}
case ${*:1:$#-1} in
    start | "enable --now") start ;;
    stop) stop TERM ;;
    restart) stop TERM && start ;;
    "kill -s KILL") stop KILL ;;
    *) exit 2 ;;
esac
END
printf '#!/bin/sh\n[ "$*" = nbd ]\n' > "$T/bin/modprobe"
printf '#!/bin/sh\n[ "$1" = 203.0.113.5 ] && shift && exec on pbx-w "$*"\n' > "$T/bin/ssh"
chmod 755 "$T"/bin/*

host_kind=console
on_console() { "$T/bin/on" "$@"; }

# follow PAGE HEADING [N]: runs the console blocks under a heading, or only the Nth one
follow() {
    /usr/bin/python3 "$here/console.py" "$T" "$guides/$1.md" "${@:2}" || die "$1.md, \"$2\""
    say "$1.md: ${*:2}"
}

# all_followed PAGE: fails the test if a console block of the page has not been run
all_followed() { /usr/bin/python3 "$here/console.py" "$T" "$guides/$1.md" || die "$1.md"; }

# printed PAGE HEADING LANGUAGE: prints the blocks of that language under a heading
printed() {
    awk -v title="$2" -v fence='```'"$3" '
        /^```/ { open = !open; wanted = open && on && $0 == fence; next }
        !open && sub(/^#+ /, "") { on = $0 == title }
        wanted { print; found = 1 }
        END { exit !found }' "$guides/$1.md" || die "$1.md has no $3 block under \"$2\""
}

uplink() { if [ "$1" = pbx-w ]; then echo internet; else echo replication; fi; }

# power_off HOST: kills the host's daemons, removes its mounts and cuts its cable. Commands still run there.
power_off() {
    on "$1" "
        for unit in repld@pbx replicator-failover@pbx repl-witness; do systemctl kill -s KILL \$unit; done
        umount -l /mnt/old /srv/*
        for disk in $T/$1/disk?; do replctl detach --force --timeout 2 \$disk; done" > /dev/null 2>&1 || :
    cut_cable "$1" "$(uplink "$1")"
}

# power_on HOST: mends the host's cable. The caller starts repld.
power_on() { mend_cable "$1" "$(uplink "$1")"; }

# holds HOST OPTIONS EXPRESSION: evaluates a Python expression on s, the JSON of `replctl status
# OPTIONS`
holds() {
    on "$1" "replctl status $2 --json" 2> /dev/null |
        /usr/bin/python3 -c 'import json, sys; s = json.load(sys.stdin); sys.exit(not eval(sys.argv[1]))' "$3" 2> /dev/null
}
until_healthy() { wait_for 30 "the cluster is healthy" holds "$1" --all 's["verdict"]["health"] == "ok"'; }

# serve HOST: promotes the host, and attaches the volume as the guides' /dev/nbd0
serve() { run "$1" "replctl promote && replctl attach data $T/$1/disk0"; }

# configure SED-SCRIPT: gives all hosts the config of install.md, edited, with sizes that fit here
configure() {
    local n
    for n in "${names[@]}"; do
        printed install "Three hosts, step by step" toml |
            sed -e 's/"32GiB"/"256MiB"/; s/"1GiB"/"16MiB"/' -e "$1" > "$T/$n/etc/replicator/pbx.toml"
        # All hosts share one disk and the processors with other tests. With the default lease, a
        # stall of a second would cost the Primary its quorum in the middle of a guide.
        printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\nlease_ms = 4000\n' >> "$T/$n/etc/replicator/pbx.toml"
    done
}

# install_cluster HOST...: creates a new resource on these hosts, with ext4 mounted on the first
install_cluster() {
    local n
    for n in "$@"; do
        power_on "$n"
        run "$n" "rm -rf /var/lib/replicator/pbx && replctl create && systemctl start repld@pbx"
    done
    serve "$1"
    run "$1" "mkfs.ext4 -q $T/$1/disk0 && mount $T/$1/disk0 /srv/pbx"
    until_healthy "$1"
}

# add_host HOST [DIRECTORY...]
add_host() {
    start_bare_host "$1" /srv /mnt "${@:2}"
    mkdir "$T/$1/srv/pbx"
    at_end "(power_off $1)"
}

make_switch
# In these guides, the witness and the replication network reach each other.
outside ip address add 10.0.0.254/24 dev br0
for n in "${names[@]}"; do
    add_host "$n"
    run "$n" "ip route replace default via 10.0.0.254"
done
configure ""
run pbx-a "replctl certs new"
for n in pbx-b pbx-c; do cp -p "$T"/{pbx-a,$n}/etc/replicator/pbx.secret; done
