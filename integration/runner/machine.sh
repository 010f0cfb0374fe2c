# shellcheck shell=bash disable=SC2154,SC2034
# Prepares this machine for a run: its packages, the downloads of earlier runs, and a disk in memory.
. tools/packages/prerequisites.sh

# Each entry is a required program or file, and the Debian package that provides it.
packages=(
    nbdcopy:libnbd-bin nbdfuse:libnbd-bin fusermount3:fuse3 nbd-client:nbd-client fio:fio restic:restic sqlite3:sqlite3 rsync:rsync
    qemu-img:qemu-utils qemu-storage-daemon:qemu-system-common nbdsh:python3-libnbd stress-ng:stress-ng
    mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs unshare:util-linux losetup:mount ip:iproute2 pgrep:procps insmod:kmod
    patchelf:patchelf nbdkit:nbdkit nft:nftables linux.uml:user-mode-linux /lib/systemd/systemd-udevd:udev debugfs:e2fsprogs /usr/bin/python3:python3
    /usr/lib/python3.11/ensurepip:python3-venv
    /usr/lib/python3/dist-packages/prometheus_client:python3-prometheus-client promtool:prometheus
    /usr/lib/postgresql/15/bin/postgres:postgresql-15
    corosync:corosync pacemakerd:pacemaker crm_mon:pacemaker-cli-utils crm:crmsh ocf-tester:resource-agents xmllint:libxml2-utils
    dh:debhelper mmdebstrap:mmdebstrap arping:iputils-arping fuser:psmisc shellcheck:shellcheck /usr/share/cluster/relaxng/metadata.rng:fence-agents pcs:pcs
    /usr/lib/python3/dist-packages/psycopg2:python3-psycopg2 cryptsetup:cryptsetup-bin dmsetup:dmsetup
    chromium:chromium chromedriver:chromium-driver /usr/lib/python3/dist-packages/selenium:python3-selenium curl:curl nginx:nginx-light
    pngquant:pngquant /usr/share/fonts/truetype/roboto/unhinted:fonts-roboto-unhinted
    kamailio:kamailio /usr/share/doc/kamailio-postgres-modules:kamailio-postgres-modules rtpengine:rtpengine-daemon redis-server:redis-server sipp:sip-tester
    setfacl:acl setfattr:attr baresip:baresip-core dnsmasq:dnsmasq-base drbdadm:drbd-utils corosync-qdevice:corosync-qdevice corosync-qnetd:corosync-qnetd
)

# Debian roots, kernels and released versions take minutes to make, and do not depend on the commit. So
# all checkouts share them. A checkout that already has its own keeps them.
link_cache() {
    local name cache=${TEST_CACHE:-${XDG_CACHE_HOME:-${HOME:-$target}/.cache}/replicator-tests}
    for name in roots kernels released rclone restic mysqld; do
        [ -e "$target/$name" ] || ! mkdir -p "$cache/$name" 2> /dev/null || ln -sfn "$(realpath "$cache/$name")" "$target/$name"
    done
}

# Each part gets a private mount namespace. Otherwise a process that copies all mounts, as a guest
# does, would keep another part's mounts busy.
own_mounts=()
[ "$(id -u)" != 0 ] || ! unshare --mount true 2> /dev/null || own_mounts=(unshare --mount)
# Tests send signals that nohup or a background job would make all their processes ignore.
isolated=(env "--default-signal=HUP,INT,QUIT" "${own_mounts[@]}")

# Several clusters and a build stall one shared disk for seconds, and the nodes then rightly drop each
# other in tests that inject no fault. So the run gets its own /var/tmp, an ext4 in memory. A plain
# tmpfs would not do, because repld writes to it in another way.
wants_disk_in_memory() {
    [ -z "${TMPDIR:-}${KEEP:-}" ] && [ ${#own_mounts[@]} != 0 ] &&
        [[ "$(pwd -P) $target $PATH ${CARGO_HOME:-} ${TEST_CACHE:-} ${XDG_CACHE_HOME:-${HOME:-}}/" != */var/tmp/* ]] &&
        awk '$1 == "MemAvailable:" { exit $2 < 16 * 2^20 }' /proc/meminfo
}
mount_disk_in_memory() {
    local disk=/var/tmp/disk
    mount -t tmpfs -o size=64G tmpfs /var/tmp || return
    if truncate -s 64G $disk && mkfs.ext4 -q -N 1000000 -J size=128 $disk && mount -o loop,discard $disk /var/tmp; then
        chmod 1777 /var/tmp
        say "the clusters' disk is in memory"
    else
        umount /var/tmp
    fi
}
