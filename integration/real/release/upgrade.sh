#!/bin/bash
# Upgrades three hosts one by one, from the released version installed from source to the package.
# Follows "Update with a move" in docs/guides/operate.md, and docs/reference/packages.md. Each host
# runs systemd, in a User-mode Linux guest. Clients write throughout, and must find every
# acknowledged write. RELEASED names the released commit; the default is the last release.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need mkfs.ext4 modprobe ip nsenter dh apt awk
/usr/bin/python3 -c 'import nbd' 2> /dev/null || skip "no python3-libnbd"
need_systemd
need_guest
scratch
. "$here/release/released-build.sh"
build_released

share_hosts "$here/release/upgrade-guest.sh"
share_package
blocks packages "From source to the package" ../reference/packages
sed -n '/^### Update with a move$/,/^### /s/^[0-9]\. Run `\(systemctl try-restart [^`]*\)`.*/\1/p' "$root/docs/guides/operate.md" > "$share/block-restart"
[ -s "$share/block-restart" ] || die "docs/guides/operate.md has no restart step under \"Update with a move\""
cp "$released/ci/"{repld,replctl,repl-fence} "$share/source/target/release/"
rm -r "$share"/source/tools/*/*
(cd "$released/source" && cp -rL --parents tools/packaging/systemd tools/fence/reset-when-fenced "$share/source") || die "no units of $commit"
cp "$here/released.py" "$share/"

boot_hosts upgrade
until_halted 900
