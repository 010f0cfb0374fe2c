# shellcheck shell=bash disable=SC2154,SC2034
# The plain disk in a guest with udev and the kernel's NBD client, with its store on a block
# device. One node is enough, because the others would change nothing on this host.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
# Its Debian has udev.
. "$here/machine-emulator.sh"
scratch
fetch_debian
make_machines "$debian" pbx-a
give_own_kernel pbx-a
power_on pbx-a

# The store begins with the file system that the volume will get, so udev must end with the same
# entry. The NBD devices exist from the start, so that their settings are compared too.
store=/dev/loop0 mkfs="mkfs.ext4 -q -b 4096 -L data -U $(< /proc/sys/kernel/random/uuid)"
run pbx-a "modprobe -a loop nf_tables && truncate -s 64M store && losetup $store store && $mkfs $store && udevadm trigger --settle $store"
take_stock pbx-a
grep -q "^udev $store S: disk/by-label/data" "$T/pbx-a.before" || die "udev has not seen the store"

install_package pbx-a
names=(pbx-a)
{
    print_config 16MiB
    volume_lines data 64MiB
    printf 'store = "%s"\n[tls]\ninsecure = true\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n' $store
} > "$T/pbx.toml"
put pbx-a /etc/replicator -m600 "$T/pbx.toml"
run pbx-a "blkdiscard -f $store && replctl create && systemctl enable --now repld@pbx replicator-{backup,verify}@pbx.timer"
guide_commands() { page=$here/../../docs/guides/clients.md block sh; }
lines=$(guide_commands | sed -n '/^replctl promote$/,/^mount /p') || exit
run pbx-a "set -e; ${lines/mkfs.ext4/$mkfs}"
# Only replctl attach changes the settings of a device.
run pbx-a "umount /srv/pbx && replctl detach /dev/nbd0 && replctl attach data /dev/nbd1 && mount /dev/nbd1 /srv/pbx"
has_changed pbx-a file udev mount setting unit priority
run pbx-a "umount /srv/pbx && replctl detach /dev/nbd1 && udevadm settle && nbd-client nbd0 && mount /dev/nbd0 /srv/pbx"

removal_step pbx-a detach
removal_step pbx-a remove
only_listed_remains pbx-a
