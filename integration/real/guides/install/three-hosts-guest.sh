#!/bin/bash
# The guest of install.sh for three hosts with the package.
. "$(dirname "$0")/guest-systemd.sh"

start_hosts
say "three hosts, each with systemd $(systemctl --version | sed -n '1s/ (.*//; 1s/systemd //p') as PID 1, kernel $(uname -r)"
for n in pbx-a pbx-b pbx-c; do
    page $n three-1 1
    # The first host prints the command for the other hosts.
    said=$(run $n "${again:-$(block three-1 2)}") || exit
    again=${again:-$(init_for_next <<< "$said")} || fail "$n does not print the command for the others"
    [ "$(on $n "systemctl is-active repld@pbx; systemctl is-enabled repld@pbx" | paste -sd' ')" = "active enabled" ] || fail "repld is not started on $n"
    say "$n: the package is installed, the node is started"
done
allow_slow_disks pbx-a pbx-b pbx-c

page pbx-a guide-1 1 2
# The hosts share the guest's udev, for which they cannot wait.
udevadm settle
page pbx-a guide-1 3 5
run pbx-a "echo greeting > /srv/pbx/prompt"
page pbx-a guide-1 6 '$'
page pbx-c guide-1 1 3
page pbx-c guide-1 5
run pbx-c "grep -qx greeting /srv/pbx/prompt"
page pbx-c guide-1 6 '$'
say "the disk has moved from pbx-a to pbx-c"

# Serve on pbx-b, which is killed later.
page pbx-b two-3 2
run pbx-b "dd if=/dev/urandom of=/srv/pbx/recording bs=1M count=16 conv=fsync status=none"
sum=$(run pbx-b "sha256sum < /srv/pbx/recording")
say "mounted on pbx-b: $(run pbx-b "df -h --output=size /srv/pbx | tail -n 1") for files"
# The nodes must reload a changed config while they serve.
for n in pbx-a pbx-b pbx-c; do
    run $n "printf '\n[scrub]\nevery = \"1d\"\n' >> /etc/replicator/pbx.toml && systemctl reload repld@pbx"
    on $n "journalctl -b -u repld@pbx --no-pager | grep -q 'reloaded the config file: changed: \[scrub\]'" || fail "$n has not taken up its config"
done
kill -KILL "${holder[pbx-b]}"
run pbx-c "replctl promote"
# Use nbd1: the hosts share one kernel, in which the dead host still occupies nbd0.
run pbx-c "modprobe nbd && replctl attach data /dev/nbd1 && mount -o _netdev,X-mount.mkdir /dev/nbd1 /srv/pbx"
[ "$(run pbx-c "sha256sum < /srv/pbx/recording")" = "$sum" ] || fail "pbx-c has other contents"
say "pbx-b is gone; pbx-c has what was written"
run pbx-c "umount /srv/pbx && e2fsck -fn /dev/nbd1 && replctl detach /dev/nbd1"
touch $share/passed
off
