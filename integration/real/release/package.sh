#!/bin/bash
# Tests the Debian package of the built programs, on a minimal Debian in a directory. Installing
# must start and enable nothing, and the demo must run. A serving node must survive an upgrade and a
# purge, and keep its data.
#
#   package.sh          on the release that DEBIAN chooses. Without that setting, a copy of this system
#                       replaces a release that cannot be downloaded
#   package.sh --lint   also runs lintian, and checks the .rpm
. "$(dirname "$0")/../lib.sh"
. "$here/machine-debian.sh"
case $* in
    '' | --lint) lint=$* ;;
    *) echo "usage: package.sh [--lint]" >&2; exit 2 ;;
esac
need_root
need dh unshare nbdcopy mmdebstrap
[ -z "$lint" ] || need rpmbuild eu-strip lintian
scratch
root=$T/root

options=(--variant=essential --include=passwd)
# Debian 12 would otherwise install Perl, only to merge /usr.
[ "$debian_release" != 12 ] || options+=(--include=usr-is-merged --hook-dir=/usr/share/mmdebstrap/hooks/merged-usr)
debian_timeout=300 make_debian "$root" "${options[@]}" > "$T/debian.log" 2>&1 &
debian=$!

copy_of_this_system() {
    command -v apt > /dev/null || skip "this is no Debian"
    rm -rf "$root"
    # An overlay keeps only the changed files, in memory.
    mkdir "$root" "$T/changes"
    mount -t tmpfs tmpfs "$T/changes" && at_end "umount '$T/changes'" && mkdir "$T/changes/"{new,work}
    mount -t overlay -o "lowerdir=/,upperdir=$T/changes/new,workdir=$T/changes/work" overlay "$root" 2> /dev/null || skip "no overlay file system"
    at_end "umount '$root'"
    cp -a /dev/{null,zero,random,urandom} "$root/dev/"
    # The stores need a real disk.
    mkdir -p "$T/data" "$root/var/lib/replicator"
    mount --bind "$T/data" "$root/var/lib/replicator" && at_end "umount '$root/var/lib/replicator'"
    # Skip the update of the manual index, which the test does not use.
    rm -f "$root/var/lib/man-db/auto-update"
}

kinds=(deb)
[ -z "$lint" ] || kinds+=(rpm)
# Compression would take half of the build time.
DPKG_DEB_COMPRESSOR_LEVEL=0 CARGO_TARGET_DIR=$T REPLICATOR_PROGRAMS=$bin "$here/../../tools/packaging/package.sh" "${kinds[@]}" > "$T/package.log" 2>&1 || die "tools/packaging/package.sh"
packages=$T/packages
deb=$(echo "$packages"/replicator_*.deb)
if [ -n "$lint" ]; then
    rpm -qp --scripts "$packages"/*.rpm > "$T/scripts"
    grep -q "replctl check" "$T/scripts" || die "the .rpm does not point to replctl check"
    ! grep -vxE "(postinstall|preuninstall) scriptlet .*|if . ..1. (-gt 1|-eq 0) .; then| */usr/lib/replicator/show-stores| *echo '[^']*'|fi|groupadd --system --force replicator-monitor|" "$T/scripts" || die "the .rpm does more than that"
    said=$(lintian --allow-root "$deb" 2>&1) && [ -z "$said" ] || die "lintian: $said"
    say "packages are built, lintian has nothing to say"
fi
(cd "$packages" && sha256sum --check --strict --quiet SHA256SUMS && grep -qF "${deb##*/}" SHA256SUMS) || die "the checksums of the packages"
# Messages and links name the pages, so none may be compressed or renamed.
dpkg-deb --fsys-tarfile "$deb" | tar -t | sed -n 's,^./usr/share/doc/replicator/,,p' > "$T/pages"
! git -C "$here/../.." ls-files README.md CHANGELOG.md docs | grep -vxFf "$T/pages" || die "the package lacks these pages"

# A release needs no tag, but a commit whose changelog names its version.
check_release() {
    local copy=$T/checkout version witness maintainer='A & B <a/b@example.org>'
    version=$("$bin/replctl" --version 2> /dev/null) && version=${version##* }
    mkdir "$copy"
    (cd "$here/../.." && git ls-files -z | tar -c --null --ignore-failed-read -T -) | tar -x -C "$copy"
    commit() { git -C "$copy" add -A && git -C "$copy" -c user.name=test -c user.email=test@example.org commit -qm test; }
    release() { MAINTAINER=$maintainer CARGO_TARGET_DIR=$T/release REPLICATOR_PROGRAMS=$bin "$copy/tools/packaging/package.sh" release witness > "$T/release.log" 2>&1; }
    git init -q "$copy"
    sed -i '1a ## Unreleased' "$copy/CHANGELOG.md" && commit
    ! release && grep -q 'CHANGELOG.md begins with' "$T/release.log" || die "a release that the changelog does not name"
    sed -i "2s/Unreleased/$version/" "$copy/CHANGELOG.md"
    ! release && grep -q 'commit or remove' "$T/release.log" || die "a release with uncommitted changes"
    commit && release || die "no release"
    witness=$(echo "$T"/release/packages/repl-witness_*.deb)
    [ "$(dpkg-deb -f "$witness" Version)" = "$version-1" ] || die "the release has the version of a preview"
    [ "$(dpkg-deb -f "$witness" Maintainer)" = "$maintainer" ] || die "the release has another maintainer"
}
check_release

if wait $debian; then
    need_libc_of "$root"
    say "a bare Debian $debian_release is there"
elif [ -n "${DEBIAN:-}" ]; then
    skip "mmdebstrap made no Debian: $(tail -n 1 "$T/debian.log")"
else
    say "a copy of this system has to do: $(tail -n 1 "$T/debian.log")"
    copy_of_this_system
fi

# Commands inside get their own /proc, and share the network and process ids with this host.
inside=(unshare --mount-proc --root="$root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C DEBIAN_FRONTEND=noninteractive)
# Pretend that systemd is running, and log every systemctl call.
mkdir -p "$root/run/systemd/system"
printf '#!/bin/sh\necho "$*" >> /run/told\n' > "$root/usr/bin/systemctl"
chmod 755 "$root/usr/bin/systemctl"
enabled() { find "$root"/etc/systemd "$root"/etc/rc?.d -type l 2> /dev/null; }
enabled > "$T/enabled"
# nothing_started WHEN: checks that the package has enabled and started no unit
nothing_started() {
    enabled | cmp -s - "$T/enabled" || die "$1 enabled something: $(enabled | diff - "$T/enabled")"
    # The removal asks whether repld still runs, which changes nothing.
    [ "$(grep -vxF -- '-q is-active repld@*' "$root/run/told" | sort -u)" = daemon-reload ] || die "$1 told systemd: $(cat "$root/run/told")"
}
# dpkg ARGUMENT...: runs dpkg inside the test's Debian
dpkg() { "${inside[@]}" dpkg "$@" > "$T/dpkg.log" 2>&1 || die "dpkg $*: $(cat "$T/dpkg.log")"; }

cp "$deb" "$root/first.deb"
dpkg --install /first.deb
nothing_started "installing"
grep -q '^replicator-monitor:.*:$' "$root/etc/group" || die "the package has not created its group"
say "installed, and nothing was started or enabled"
"${inside[@]}" replctl demo --json > "$T/demo.log" 2>&1 || die "replctl demo"
say "the demo runs there"

# Use the package's example config, reduced to one of its three nodes.
awk 'BEGIN { RS = ""; ORS = "\n\n" } !/"pbx-[bc]"/' "$root/etc/replicator/example.toml" |
    sed "s/10.0.0.1:7789/127.0.0.1:$(free_ports 1)/; /^nbd_listen/d; s/\"[0-9]*GiB\"/\"64MiB\"/" > "$root/etc/replicator/pbx.toml"
there() { "${inside[@]}" replctl --node pbx-a "$@"; }
there create || die "create"
"${inside[@]}" repld --node pbx-a >> "$T/repld.log" 2>&1 < /dev/null &
node_pid[pbx-a]=$!
ready() { there status > /dev/null 2>&1; }
wait_for 30 "repld answers" ready
there promote || die "promote"
export="nbd+unix:///data?socket=$root/run/replicator/pbx/nbd.sock"
head -c 64M /dev/urandom > "$T/image"
nbdcopy "$T/image" "$export" || die "nbdcopy"
# goes_on WHEN: checks that the original repld process still serves the same data
goes_on() {
    [ "$(readlink "/proc/${node_pid[pbx-a]}/exe")" = "$root/usr/sbin/repld (deleted)" ] || die "$1: not the repld of before"
    nbdcopy "$export" - | cmp - "$T/image" || die "$1: repld serves something else"
}

# The upgrade is the same package with a higher version number.
dpkg-deb --raw-extract "$deb" "$T/next"
sed -i 's/^Version: .*/Version: 99-1/' "$T/next/DEBIAN/control"
dpkg-deb -Znone --build "$T/next" "$root/next.deb" > /dev/null || die "dpkg-deb"
echo "# mine" >> "$root/etc/replicator/example.toml"
rules=$root/etc/udev/rules.d/63-replicator-stores-pbx.rules
install -D /dev/null "$rules"
dpkg --install /next.deb
[ -e "$rules" ] || die "the upgrade has ended the hiding of the stores"
[ "$("${inside[@]}" dpkg-query -W -f '${Version}' replicator)" = 99-1 ] || die "it was not upgraded"
nothing_started "upgrading"
grep -q "replctl check" "$T/dpkg.log" || die "the upgrade does not point to replctl check"
goes_on "upgraded"
ready || die "the new replctl does not get on with the old repld"
tail -n 1 "$root/etc/replicator/example.toml" | grep -qx "# mine" || die "the upgrade lost what was changed in the config"
say "upgraded: repld goes on"

dpkg --purge replicator
[ ! -e "$root/usr/sbin/repld" ] || die "it was not removed"
[ ! -e "$rules" ] || die "the stores stay hidden"
nothing_started "purging"
goes_on "purged"
[ -s "$root/etc/replicator/pbx.toml" ] || die "the purge took a config that is not the package's"
kill -TERM "${node_pid[pbx-a]}"
wait "${node_pid[pbx-a]}" || die "repld did not stop cleanly"
unset "node_pid[pbx-a]"
cmp "$T/image" "$root/var/lib/replicator/pbx/data.img" || die "the store has something else"
say "purged: repld goes on, and the store has everything"
