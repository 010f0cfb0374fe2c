#!/bin/bash
# Runs the console blocks of from-drbd.md, status.md, clients.md and operate.md in docs/guides.
# REFRESH=1 writes the real screens to the pages.
. "$(dirname "$0")/../console.sh"
need e2fsck resize2fs

# edit_configs SED-SCRIPT: changes the config on all hosts
edit_configs() { sed -i "$1" "$T"/pbx-?/etc/replicator/pbx.toml; }
has_file() { run "$1" "grep -x old /srv/pbx/file"; }
# service_report HOST EXPRESSION: evaluates a Python expression on the latest report of
# auto-failover
service_report() {
    /usr/bin/python3 -c '
import json, socket, sys
admin = socket.socket(socket.AF_UNIX)
admin.settimeout(10)
admin.connect(sys.argv[1])
admin.sendall(json.dumps({"verb": "service", "request": "show"}).encode() + b"\n")
report = json.loads(admin.makefile().readline())["service"]["report"]
sys.exit(not (report and eval(sys.argv[2])))' "$T/$1/run/replicator/pbx/admin.sock" "$2" 2> "$T/report.log"
}

# pbx-a and pbx-b each have a disk with a file system, as under DRBD.
mkdir "$T/files"
echo old > "$T/files/file"
for n in "${names[@]}"; do power_on "$n"; done
for n in pbx-a pbx-b; do
    run $n "mkdir /var/lib/replicator/pbx && mkfs.ext4 -q -b 4096 -d $T/files /var/lib/replicator/pbx/data.img 256M"
done
follow from-drbd "Adopt a disk" 1
has_file pbx-a
follow from-drbd "Adopt a disk" 2
run pbx-c "replctl create && systemctl start repld@pbx"
run pbx-a "echo pbx-c | replctl replace pbx-c"
until_healthy pbx-a

power_off pbx-c
follow status "One node in detail"
power_on pbx-c
run pbx-c "systemctl start repld@pbx"
until_healthy pbx-a

follow clients "Detach a volume"
follow clients "Attach and mount a volume"

edit_configs '$a[scrub]\nevery = "1d"'
for n in "${names[@]}"; do run "$n" "replctl adjust | grep -F 'changed: [scrub]'"; done

volume=$(printed operate "Add a volume" toml) || exit
for n in "${names[@]}"; do echo "${volume/GiB/MiB}" >> "$T/$n/etc/replicator/pbx.toml"; done
follow clients "Add a volume"
run pbx-a "mountpoint /srv/recordings"
follow clients "Remove a volume"
wait_for 30 "the store is renamed" test -e "$T/pbx-a/var/lib/replicator/pbx/recordings.img.removed"
edit_configs '/^\[\[volume\]\]/ { N; /recordings/ { N; d } }'

follow clients "Grow a volume"
edit_configs 's/"256MiB"/"512MiB"/'
# The test's hosts use nbdfuse, which gets the new size only when it is attached again.
disk=$T/pbx-a/disk0
run pbx-a "umount /srv/pbx && replctl detach $disk && replctl attach data $disk && e2fsck -fp $disk && resize2fs $disk && mount $disk /srv/pbx"
run pbx-a "test \$(df --output=size -m /srv/pbx | tail -n 1) -gt 400"

until_healthy pbx-a
follow operate "Take a host out of service"
until_healthy pbx-a

run pbx-a "umount /srv/pbx && replctl detach $T/pbx-a/disk0"
printf '#!/bin/sh\nexec sleep infinity\n' > "$T/bin/service"
chmod 755 "$T/bin/service"
edit_configs "\$a[failover]\ncommand = \"$T/bin/service\""
for n in "${names[@]}"; do run "$n" "replctl adjust && systemctl start replicator-failover@pbx"; done
for n in "${names[@]}"; do wait_for 30 "auto-failover reports on $n" service_report "$n" report; done
wait_for 30 "the service runs on pbx-a" service_report pbx-a 'report["phase"] == "running"'
follow operate "Move the service"
follow operate "Update without stopping the service"

for page in from-drbd status clients operate; do all_followed $page; done
