#!/bin/bash
# Updates three hosts with the commands of "Update without stopping the service" in
# docs/guides/operate.md, while PostgreSQL runs on the kernel's NBD client. Each host has systemd as
# its first process, in a User-mode Linux guest. A client commits rows on one connection all the
# time, and must not lose it.
#
# auto-failover runs the guide's target, and then a command. Two restarts fail on purpose.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/guest.sh"
. "$(dirname "$0")/units-page.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter dh apt dpkg-deb awk runuser
compgen -G '/usr/lib/postgresql/*/bin/postgres' > /dev/null || skip "no PostgreSQL server"
/usr/bin/python3 -c 'import psycopg2' 2> /dev/null || skip "no python3-psycopg2"
manager=auto-failover
need_systemd
need_guest
scratch

share_hosts "$here/restart-guest.sh"
cp "$here/restart.py" "$here/restart-$manager-guest.sh" "$share/"
echo "$manager" > "$share/manager"
share_package
blocks update "Update without stopping the service" operate

# The hosts begin with the same programs in a package of a lower version.
dpkg-deb --raw-extract "$share"/source/replicator_*.deb "$T/old" || die "dpkg-deb"
sed -i '/^Version:/ s/$/~old/' "$T/old/DEBIAN/control"
dpkg-deb -Znone --build "$T/old" "$share/old.deb" > /dev/null || die "dpkg-deb"

share_units

# A guest's page faults take far longer if its processes are spread over several processors.
: "${PROCESSOR:=$(sed -n 's/^Cpus_allowed_list:.*[^0-9]//p' /proc/self/status)}"
boot_hosts restart
until_halted 1500
