#!/bin/bash
# Marks and rewinds the mounted volume of a declared service, on one host with systemd.
. "$(dirname "$0")/../lib.sh"
. "$here/service/service-site.sh"
names=(pbx-a) undo=/var/lib/replicator/pbx/undo
boot_service_hosts pbx-a

node_keys["pbx-a"]="undo_dir = \"$undo\""
cat > "$T/pbx.toml" << END
$(print_config 32MiB data=32MiB)
[undo]
size = "16MiB"
[policy]
memory = "64MiB"
disk_timeout_ms = 30000
lease_ms = 6000
[tls]
insecure = true
[service]
mount = { data = "/srv/pbx" }
units = ["app"]
END
cat > "$T/app.service" << 'END'
[Service]
ExecStart=/bin/sleep infinity
ExecStop=/bin/sh -c 'while [ -e /hold ]; do sleep 0.1; done'
END
put pbx-a /usr/sbin "$bin"/{repld,replctl}
put pbx-a /etc/systemd/system -m644 "$here"/../../tools/packaging/systemd/{repld,replicator-failover}@.service "$T/app.service"
put pbx-a /etc/replicator -m600 "$T/pbx.toml"
run pbx-a "mkdir -p $undo && mkfs.ext4 -q -m 0 $undo.img 64M && mount -o loop $undo.img $undo"
run pbx-a "replctl create && systemctl start repld@pbx && replctl promote --timeout 120"
run pbx-a "replctl attach data /dev/data && mkfs.ext4 -q /dev/data && replctl detach /dev/data"
run pbx-a "systemctl start replicator-failover@pbx"
wait_for 60 "the service runs" on pbx-a "systemctl -q is-active app"
app_pid() { on pbx-a "systemctl show -P MainPID app"; }

# Only the mark's own sync brings this file to the volume.
run pbx-a "echo hello > /srv/pbx/voicemail && replctl mark 'before the upgrade' && rm /srv/pbx/voicemail"
rewind="replctl rewind --to 'before the upgrade'"
pid=$(app_pid)
run pbx-a "! echo no | $rewind 2> /said && grep 'the service is stopped meanwhile' /said"
[ "$(app_pid)" = "$pid" ] || die "the service was stopped without consent"
say "a rewind asks before it stops the service"

run pbx-a "fallocate -l 28M $undo/filler && ! $rewind --yes 2> /said && grep 'make room.*Nothing was rewound' /said"
run pbx-a "systemctl is-active app && test ! -e /srv/pbx/voicemail && rm $undo/filler && sync -f $undo"
say "a rewind without room changes nothing, and starts the service again"

run pbx-a "touch /hold && systemd-run -u rewind -p StandardError=truncate:/said $rewind --yes"
wait_for 60 "the service is stopping" on pbx-a "systemctl show -P ActiveState app | grep -q deactivating"
run pbx-a "systemctl stop rewind && rm /hold && grep 'the service may stay stopped' /said"
is_rescued() { on pbx-a "test ! -e /etc/systemd/system/replicator-rescue-pbx-rewind.service"; }
wait_for 60 "the rescue has ended" is_rescued
run pbx-a "systemctl is-active app"
say "after a rewind that gets SIGTERM, the service starts by itself"

run pbx-a "touch /hold && systemd-run -u killed $rewind --yes"
wait_for 60 "the service is stopping" on pbx-a "systemctl show -P ActiveState app | grep -q deactivating"
run pbx-a "systemctl kill -s STOP killed && rm /hold && replctl service stop && systemctl kill -s KILL killed"
wait_for 60 "the rescue has ended" is_rescued
run pbx-a "! systemctl is-active app && replctl service start"
say "the operator's own stop outlives a killed rewind"

run pbx-a "echo pbx | $rewind 2> /said && ! grep 'service start' /said"
run pbx-a "systemctl is-active app && grep hello /srv/pbx/voicemail"
say "the service runs again, with the file that was only in the cache at the mark"

run pbx-a "replctl attach data /dev/old --at 'before the upgrade' && mount -o X-mount.mkdir /dev/old /mnt/old"
nbdfuse=$(on pbx-a "pgrep -f '^nbdfuse.*dev-old'") || die "the point has no nbdfuse"
run pbx-a "kill $nbdfuse \$(pgrep -f '^[^ ]*replctl serve-point')"
wait_for 30 "nbdfuse has ended" on pbx-a "test ! -e /proc/$nbdfuse"
run pbx-a "umount /mnt/old && replctl detach /dev/old && grep hello /srv/pbx/voicemail"
say "the processes of a mounted point end at SIGTERM, so they cannot delay a shutdown"
