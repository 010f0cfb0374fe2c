#!/bin/bash
# Packs the files that a released version leaves behind. integration/tests/cluster/packs.rs opens them.
#
#   pack.sh [--list | PACK...]   all packs, or only these
#
#   PACKS=DIRECTORY   gets the files PACK.tar.xz; without it, they are not kept
#   RELEASED=COMMIT   the version; the default is that of released-build.sh. One before 0.7.0 has only the pack "leased"
#
# The pack of a cluster has each node's data directory, and in images/ the volumes as the client wrote
# them: at each mark, and in "last" at the end. The secrets in the packs protect nothing.
. "$(dirname "$0")/../lib.sh"
. "$here/release/released-build.sh"
packs=(killed leased adopted witness protected)
check_names "${packs[*]}" "$@"
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
need xz
out=${PACKS:+$(realpath -m "$PACKS")}
(($# == 0)) || packs=("$@")

volumes=(db=4MiB recordings=8MiB) undo=$'[undo]\nsize = "16MiB"' round=0

# pack NAME PATH...: the paths are relative to $T
pack() {
    mkdir -p "${out:=$T}"
    XZ_OPT=--lzma2=dict=64MiB tar -cJSf "$out/$1.tar.xz" --sort=name --numeric-owner -C "$T" "${@:2}" || die "tar"
    say "$1: $(stat -c %s "$out/$1.tar.xz") bytes"
}
pack_cluster() {
    local n
    for n in "${names[@]}"; do [ ! -d "$T/$n/data" ] || set -- "$@" "$n/data"; done
    pack "$@" images
}

# change write|trim VOLUME FIRST COUNT: changes those blocks of the image, and of the volume if there is a
# Primary. Each written block has the volume's name, the round and the block's number.
change() {
    round=$((round + 1))
    /usr/bin/python3 -c '
import nbd, sys
uri, image, number, verb, volume = sys.argv[1:6]
first, count = map(int, sys.argv[6:])
text = lambda block: f"{volume} {number} {block} ".encode() if verb == "write" else b""
data = b"".join(text(block).ljust(4096, b"\0") for block in range(first, first + count))
with open(image, "r+b") as file:
    file.seek(first * 4096)
    file.write(data)
if uri:
    client = nbd.NBD()
    client.connect_uri(uri)
    if verb == "write":
        client.pwrite(data, first * 4096)
    else:
        client.trim(len(data), first * 4096)
    client.shutdown()' "${primary:+$(uri "$primary" "$2")}" "$T/images/last/$2" "$round" "$@" || die "cannot $*"
}
make_images() {
    local volume
    mkdir -p "$T/images/last"
    for volume in "${volumes[@]}"; do truncate -s "${volume#*=}" "$T/images/last/${volume%=*}"; done
}
write_back() { { ctl "$primary" suspend-io && ctl "$primary" resume-io; } >> "$T/commands.log" 2>&1 || die "no write-back"; }
has_mark() { ctl "$1" undo --points --json | grep -q "\"$2\""; }
mark() {
    local n
    ctl "$primary" mark "$1" >> "$T/commands.log" 2>&1 || die "no mark"
    for n in "${names[@]}"; do wait_for 30 "$n has the mark $1" has_mark "$n" "$1"; done
    cp -a "$T/images/last" "$T/images/$1"
}
serve() {
    primary=$1
    promote "$1"
}
# catch_up NODE...
catch_up() {
    local n
    for n in "$@"; do wait_for 60 "$n has caught up" caught_up "$n" "$primary"; done
}
# Stops all nodes at once, so that none reacts to the end of another.
kill_all() {
    local n
    kill -STOP "${node_pid[@]}"
    for n in "${!node_pid[@]}"; do kill9 "$n"; done
}

# Three nodes in their second epoch. The journals have wrapped, and end with records that no store has.
killed() {
    local n
    scratch && make_images
    MORE_CONFIG=$undo cluster 16MiB "${volumes[@]}"
    serve pbx-b
    for _ in 1 2 3 4 5; do change write db 0 1024; done
    catch_up pbx-a pbx-c
    ctl pbx-b demote || die "demote"
    serve pbx-a
    change write recordings 1000 300
    write_back
    change trim db 100 600
    change trim recordings 1100 50
    mark trimmed
    change write db 400 400
    change write recordings 2040 8
    mark overwritten
    write_back
    change write db 90 20
    change trim db 500 10
    change write recordings 0 3
    kill_all
    for n in "${names[@]}"; do
        ! cmp -s "$T/images/last/db" "$T/$n/data/db.img" || die "$n has applied its last records; try again"
    done
    pack_cluster killed
}

# Three nodes, with all that their version can store: from feature level 2 on a write lease of
# recordings, and from level 5 on a mark. The journals end with records that no store has.
leased() {
    local level
    level=$(released_level)
    scratch && make_images
    ((level >= 5)) || undo=
    MORE_CONFIG=$undo cluster 16MiB "${volumes[@]}"
    serve pbx-a
    # A new resource of 0.1.0 has level 0.
    ((level > 1)) || wait_for 30 "the level is raised" ctl pbx-a upgrade
    change write db 0 60
    change write recordings 1000 30
    write_back
    change trim db 10 20
    ((level < 5)) || mark trimmed
    change write db 20 20
    write_back
    change write db 50 20
    change write recordings 0 3
    ((level < 2)) || /usr/bin/python3 -c '
import socket, sys
admin = socket.socket(socket.AF_UNIX)
admin.connect(sys.argv[1])
admin.sendall(b"""{"verb":"take-lease","volume":"recordings","take_over":false,"timeout_ms":60000}\n""")
sys.exit("export" not in admin.makefile().readline())' "$T/pbx-a/run/admin.sock" || die "no write lease"
    kill_all
    pack_cluster leased
}

# Images that pbx-a has adopted, and that were never verified. The nodes have stopped cleanly.
adopted() {
    local n
    scratch && make_images
    change write db 0 700
    change write recordings 1500 200
    own_config
    mkdir -p "$T/pbx-a/data"
    for n in db recordings; do cp --sparse=always "$T/images/last/$n" "$T/pbx-a/data/$n.img"; done
    ctl pbx-a create --adopt || die "create --adopt"
    for n in pbx-b pbx-c; do ctl $n create || die "create of $n"; done
    start_all
    serve pbx-a
    for n in pbx-b pbx-c; do wait_for 30 "$n is admitted" ctl pbx-a replace $n --confirm $n; done
    catch_up pbx-b pbx-c
    change write db 690 20
    stop_cleanly pbx-a
    pack_cluster adopted
}
# own_config [LINE...]: writes the config of $names, and appends the lines
own_config() {
    local n port
    port=$(free_ports ${#names[@]}) || exit
    for n in "${names[@]}"; do node_address[$n]=127.0.0.1:$((port++)); done
    config=$T/pbx.toml
    { DATA_DIR=$T/%n/data RUN_DIR=$T/%n/run print_config 16MiB "${volumes[@]}"; printf '%s\n' "$@"; } > "$config"
}
start_all() {
    local n
    for n in "${names[@]}"; do start "$n"; done
    for n in "${names[@]}"; do wait_for 30 "$n answers" answers "$n"; done
}

# Two hosts and repl-witness. Only pbx-a and the witness know that pbx-b lacks the last writes.
witness() {
    local port names=(pbx-a pbx-b)
    scratch && make_images
    port=$(free_ports 1) || exit
    own_config "$(DATA_DIR='' node_lines a-witness "127.0.0.1:$port" 'role = "witness"' 'daemon = "repl-witness"')"
    ctl pbx-a certs new > "$T/certs.txt" && ctl pbx-a create && ctl pbx-b create || die "create"
    mkdir "$T/witness"
    "$bin/repl-witness" --dir "$T/witness" serve --listen "127.0.0.1:$port" 2> "$T/witness.log" &
    node_pid[a-witness]=$!
    wait_for 30 "the witness answers" "$bin/repl-witness" --dir "$T/witness" list > /dev/null 2>&1
    ctl pbx-a certs witness | "$bin/repl-witness" --dir "$T/witness" add || die "no enrolment"
    start_all
    serve pbx-a
    change write db 0 40
    catch_up pbx-b
    kill9 pbx-b
    change write db 20 40
    change write recordings 7 3
    kill_all
    find "$T/witness" -type s -delete
    pack_cluster witness witness pbx.secret
}

# The small files of a protected Asterisk's two hosts, after a backup and a move, and in maintenance.
# pbx-b is the active host.
protected() {
    local n
    need restic
    need_site
    mount -t tmpfs -o X-mount.mkdir storage "$T/storage" && at_end "umount -l $T/storage" || skip "no tmpfs"
    make_site pack pbx-a pbx-b pbx-w
    tools=$released/source/tools boot_site
    set_up_ssh pbx-a pbx-b
    wait_for 30 "the cluster is ok" site_is_ok
    for n in pbx-a pbx-b; do put $n /usr/local/bin "$(command -v restic)"; done
    run pbx-a "install -m 600 <(printf 'export RESTIC_%s\n' REPOSITORY=/mnt/backup/pbx PASSWORD=none) /etc/replicator/restic.env"
    run pbx-a "echo 'greeting = hello' > /etc/greeting.conf && replctl files carry --yes /etc/greeting.conf"
    run pbx-a "replctl backup --enable && replctl backup"
    wait_for 60 "the service moves" on pbx-b "replctl move pbx-b" >> "$T/commands.log" 2>&1
    wait_for 60 "pbx-b has recorded the service" on pbx-b "cd /var/lib/replicator/pbx && test -s footprint.json -a -s offer.json"
    run pbx-b "replctl maintenance on"
    for n in pbx-a pbx-b; do
        mkdir -p "$T/hosts/$n"
        on $n "cd / && find etc/replicator {var/lib,run}/replicator/pbx srv/pbx/.[a-z]* -type f -size -256k 2> /dev/null | tar -cT -" |
            tar -xC "$T/hosts/$n" || die "no files of $n"
    done
    # These are copies of the packages' own files.
    find "$T"/hosts/*/var/lib/replicator/pbx/hidden -type f ! -name index.json -delete
    pack protected -C hosts pbx-a pbx-b
}

(scratch && build_released) || exit
bin=$released/ci primary=
for name in "${packs[@]}"; do
    (
        # Inside a function, the site's tables would be local, and gone before the cleanup.
        [ "$name" != protected ] || . "$here/asterisk/site.sh"
        "$name"
    ) || exit
done
