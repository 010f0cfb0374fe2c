# shellcheck shell=bash disable=SC2154,SC2034
# Prepares this machine for a run: its packages, the downloads of earlier runs, and a disk in memory.
. tools/packaging/prerequisites.sh

# missing_for PART...: prints the packages of these parts that this machine lacks
missing_for() {
    local package files pairs=()
    for package in $(packages_for "$@"); do
        read -ra files <<< "${files_of[$package]}"
        pairs+=("${files[@]/%/:$package}")
    done
    missing_packages "${pairs[@]}"
}

# has_packages PART: prints the reason for a skip if not. Rust tests report their own skips, one by one.
has_packages() {
    local absent
    [[ ${kind_of[$1]:-cargo} != @(cargo|suite) ]] || return 0
    absent=$(missing_for "$1" | xargs)
    [ -z "$absent" ] || { echo "SKIP: missing packages: $absent"; return 1; }
}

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
