#!/bin/bash
# Moves a service from the web page in a real browser, at desktop and at phone width. The service
# mounts a volume that is almost full, which the page must show, and which must not prevent a move.
#
#   SHOTS=DIR integration/real/clients/web-move.sh      keeps screenshots in DIR
. "$(dirname "$0")/../lib.sh"
need_root
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount -- "$0" "$@"
need /usr/bin/python3 chromium chromedriver curl nbdfuse fusermount3 losetup mkfs.ext4 nbdcopy
[ -e /dev/fuse ] || skip "no /dev/fuse"
/usr/bin/python3 -c 'import selenium' 2> /dev/null || skip "no selenium for Python"
scratch
mkdir -p "${SHOTS:-$T}"

cat > "$T/serve" << END
#!/bin/bash
own=$T/\$REPLICATOR_NODE
ctl() { "$bin/replctl" --config "$T/pbx.toml" --node "\$REPLICATOR_NODE" "\$@"; }
mkdir -p "\$own/files"
ctl attach data "\$own/disk" && mount "\$own/disk" "\$own/files" || exit 1
sleep infinity &
trap 'kill \$!; umount "\$own/files"; ctl detach "\$own/disk"; exit 0' TERM
wait
END
chmod +x "$T/serve"
port=$(free_ports 3) || exit
MORE_CONFIG="lease_ms = 10000
[failover]
command = \"$T/serve\"
stop_timeout_ms = 60000
[web]
listen = \"127.0.0.1:$port\"
[web.passwords]
$(echo "a secret" | "$bin/replctl" web --hash-password anna)" cluster 16MiB data=32MiB
promote pbx-a
mkfs.ext4 -q -b 4096 "$T/image" 32M > /dev/null && nbdcopy "$T/image" "$(uri pbx-a data)" || die "no file system"

for n in "${names[@]}"; do
    at_end "umount -l $T/$n/files; ctl $n detach --force --timeout 2 $T/$n/disk"
done
pids=()
for n in "${names[@]}"; do
    for verb in auto-failover web; do
        "$bin/replctl" --config "$config" --node "$n" $verb >> "$T/$n-$verb.log" 2>&1 < /dev/null &
        pids+=($!)
    done
done
at_end "kill ${pids[*]}; wait ${pids[*]}"
page=http://127.0.0.1:$((port + 2))/
wait_for 30 "the service has mounted the volume" mountpoint -q "$T/pbx-a/files"
wait_for 10 "the page of pbx-c" curl -sfo /dev/null "$page"

/usr/bin/python3 "$here/clients/web_move.py" "$page" "$T" "${SHOTS:-$T}" || die "the browser"
moves=$(ctl pbx-c events --since 1h | grep -c 'by:"anna (127.0.0.1)" command:"move pbx-[ab]" outcome:done')
[ "$moves" = 2 ] || die "the history has $moves moves by anna"
say "the service moved to pbx-b on a desktop, and back on a phone"
