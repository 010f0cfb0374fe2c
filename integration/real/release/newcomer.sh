#!/bin/bash
# Runs the README's first two commands in a new clone of HEAD, on a minimal Debian that has only git, a C
# compiler and this machine's Rust. DEBIAN chooses the release.
#
# The first run is root's, builds everything, and may skip nothing. The second is as in a container:
# without root, io_uring, namespaces or the tests' packages, and with the data on overlayfs. It reuses
# the first one's build.
. "$(dirname "$0")/../lib.sh"
. "$here/machine-debian.sh"
need_root
need mmdebstrap unshare rustc git python3
scratch
mkdir -m 755 "$T"/{container,changes,work,home,home/.cargo}

make_debian "$T/debian" --variant=apt --include=ca-certificates,gcc,libc6-dev,git,mount > "$T/debian.log" 2>&1 ||
    skip "mmdebstrap made no Debian: $(tail -n 1 "$T/debian.log")"
share_mirror_with "$T/debian"
mkdir "$T/debian/rust"
cp -a "$T/debian" "$T/host" && git clone -q --no-hardlinks "$here/../.." "$T/home/clone" || die "cannot copy the system and the sources"
(cd "$here/../.." && cargo fetch -q --locked) && cp -a "${CARGO_HOME:-$HOME/.cargo}/registry" "$T/home/.cargo" || die "cargo fetch"

# enter host|container RUST COMMAND...: runs in new namespaces, and changes their root
enter() {
    local root=$T/$1
    case $1 in
        host) mount --bind "$root" "$root" ;;
        container) mount -t overlay -o "lowerdir=$T/debian,upperdir=$T/changes,workdir=$T/work" overlay "$root" ;;
    esac
    mount --bind -o ro "$2" "$root/rust"
    mount --bind "$T/home" "$root/home"
    mount --rbind /dev "$root/dev"
    mount --rbind /sys "$root/sys"
    mount -t proc proc "$root/proc"
    local command=(env -i -C /home/clone PATH=/rust/bin:/usr/bin HOME=/home CARGO_NET_OFFLINE=true "${@:3}")
    case $1 in
        host) cd "$root" && pivot_root . mnt && umount -l /mnt && "${command[@]}" ;;
        # The kernel refuses user namespaces inside a chroot, as Docker's rules do.
        container) python3 "$here/sandbox.py" chroot --userspec=nobody:nogroup "$root" "${command[@]}" ;;
    esac
}
export T here
export -f enter

# follow host|container COMMAND...: runs a command of the README, with its output in $T/command.log
follow() {
    local began=$SECONDS
    grep -q "^${*:2} " "$T/home/clone/README.md" || die "the README lacks the command ${*:2}"
    unshare --mount --pid --fork --kill-child bash -ec 'enter "$@"' bash "$1" "$(rustc --print sysroot)" "${@:2}" > "$T/command.log" 2>&1 < /dev/null ||
        die "$1: ${*:2}"
    grep -E '^(== installing|passed:|skipped:|[0-9]+ passed)' "$T/command.log"
    say "$1: ${*:2} has passed in $((SECONDS - began)) s"
}

follow host cargo demo
follow host integration/test.sh
! grep -q '^skipped:' "$T/command.log" || die "root's run has skipped a test"
# Cargo also names nbd-server when it only adds repl-witness. repl-base shows a rebuild of that library.
! grep -E 'Compiling (replicator|tokio|repl-base) ' "$T/home/clone/target/test-logs/build.log" || die "the tests do not reuse the demo's build"

chown -R nobody: "$T/home"
follow container cargo demo
follow container integration/test.sh
grep -q '^skipped: .*links::.* (needs ' "$T/command.log" || die "the tests with networks name no reason for their skip"
