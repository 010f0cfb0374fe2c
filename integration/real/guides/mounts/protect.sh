# shellcheck shell=bash disable=SC2154,SC2016
# protect takes over a mounted volume with its unit, and its revert returns to the mount.
spoils_site
for n in "${names[@]}"; do
    run "$n" "printf '[Unit]\nRequiresMountsFor=/srv/pbx\n[Service]\nExecStart=/bin/sh -c \"hostname >> /srv/pbx/records; exec sleep infinity >> /srv/pbx/records\"\n[Install]\nWantedBy=multi-user.target\n' > /etc/systemd/system/records.service && systemctl daemon-reload"
done
# has_run HOST: whether the unit runs there, on a mount with all its earlier records
has_run() { starts=$((${starts:-0} + 1)) && wait_for 20 "the unit runs on $1" on "$1" "systemctl is-active records && [ \$(wc -l < /srv/pbx/records) = $starts ]"; }
protect="replctl protect --yes --address none --unit records"
run pbx-a "systemctl enable --now records"
has_run pbx-a

say "a failed run returns to the mount"
run pbx-a "systemd-run -q -u stranger -p WorkingDirectory=/srv/pbx sleep infinity"
refused pbx-a "busy" "$protect"
has_run pbx-a
run pbx-a "systemctl stop stranger"

for client in helper nbd-client; do
    if [ $client = nbd-client ]; then
        run pbx-a "set -e; systemctl stop records; umount /srv/pbx; $(nbd_client_lines 1,3); $(nbd_client_lines 5); systemctl start records"
        has_run pbx-a
    fi
    run pbx-a "$protect"
    has_run pbx-a
    for n in pbx-b pbx-c; do run $n "replctl protect --yes"; done
    refused pbx-b "auto-failover decides where pbx/data is mounted" "mount /srv/pbx"
    wait_for 40 "the cluster is whole" is_ok
    for n in pbx-b pbx-a; do run pbx-a "replctl move $n" && has_run $n; done
    for n in pbx-b pbx-c pbx-a; do run $n "replctl protect --revert --yes"; done
    has_run pbx-a
done
run pbx-a "systemctl stop records && mount -o remount,ro /srv/pbx"
wait_for 20 "the status marks the mount" status_has pbx-a --all "/srv/pbx .read-only."
run pbx-a "umount /srv/pbx"
is_released pbx-a || die "the mount after the revert is not the helper's"
