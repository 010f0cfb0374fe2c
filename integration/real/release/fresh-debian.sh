#!/bin/bash
# Runs tools/packaging/package.sh on a minimal Debian that has only this machine's Rust. As root, it must
# install its tools, enable no service, and build every package. DEBIAN chooses the release.
#
#   fresh-debian.sh           packs the programs that are built already
#   fresh-debian.sh --build   also compiles them there, as the README's command does
. "$(dirname "$0")/../lib.sh"
. "$here/machine-debian.sh"
need_root
need mmdebstrap unshare rustc git
scratch
root=$T/root
programs=/programs
[ "${1:-}" != --build ] || programs=

make_debian "$root" --variant=apt --include=ca-certificates > "$T/debian.log" 2>&1 ||
    skip "mmdebstrap made no Debian: $(tail -n 1 "$T/debian.log")"
[ -z "$programs" ] || need_libc_of "$root"
share_mirror_with "$root"
mkdir "$root"/{checkout,rust,cargo,programs}
(cd "$here/../.." && git ls-files -z -co --exclude-standard | tar -c --null --ignore-failed-read -T -) | tar -x -C "$root/checkout"
(cd "$here/../.." && cargo fetch -q --locked --target "$(rustc --print host-tuple)") || die "cargo fetch"

# inside COMMAND...: runs a command in the checkout, with its output in $T/paths and $T/messages.log
inside() {
    # shellcheck disable=SC2016
    unshare --mount --pid --fork --kill-child bash -ec '
        mount --bind -o ro "$1" "$0/rust"; mount --bind "$2" "$0/cargo"; mount --bind -o ro "$3" "$0/programs"
        mount -t proc proc "$0/proc"
        exec chroot "$0" "${@:4}"' "$root" "$(rustc --print sysroot)" "${CARGO_HOME:-$HOME/.cargo}" "$bin" \
        env -i -C /checkout PATH=/rust/bin:/usr/bin HOME=/root CARGO_HOME=/cargo CARGO_NET_OFFLINE=true "REPLICATOR_PROGRAMS=$programs" \
        "$@" > "$T/paths" 2> "$T/messages.log" < /dev/null
}
# refuses WORDS COMMAND...
refuses() { ! inside "${@:2}" && grep -q "$1" "$T/messages.log" || die "no refusal with '$1' from: ${*:2}"; }
# A link that begins with K marks a disabled service.
enabled() { find "$root"/etc/systemd "$root"/etc/rc?.d -type l ! -name 'K[0-9]*' | sort; }

refuses 'apt-get install .*debhelper.* rpm' setpriv --reuid nobody tools/packaging/package.sh
refuses 'apt-get install .*debhelper.* rpm' NO_INSTALL=1 tools/packaging/package.sh
refuses 'no cargo' PATH=/usr/bin tools/packaging/package.sh
[ ! -e "$root/usr/bin/dh" ] || die "a refused run has installed something"
say "without root, with NO_INSTALL and without Rust, the script names everything that is missing"

before=$(enabled)
inside tools/packaging/package.sh || die "tools/packaging/package.sh"
[ "$(enabled)" = "$before" ] || die "the installation has enabled a service: $(enabled | diff <(echo "$before") -)"
[ ! -e "$root/usr/sbin/policy-rc.d" ] || die "later packages could not start their daemons"
while read -r path; do [ -s "$root$path" ] || die "the output has more than the packages' paths: $path"; done < "$T/paths"
for package in 'replicator_.*deb' 'repl-witness_.*deb' 'replicator-[0-9].*rpm'; do
    grep -q "/$package\$" "$T/paths" || die "no package $package"
done
inside PATH=/usr/sbin:/usr/bin sh -c 'apt-get install -y --no-install-recommends ./target/packages/replicator_*.deb && replctl --version' ||
    die "the package does not work there"
say "one command has built all packages on Debian $debian_release, and the .deb installs"
