#!/bin/bash
# Updates three hosts with the commands of "Update without stopping the service" in
# docs/guides/operate.md, while PostgreSQL runs on the kernel's NBD client. Each host has systemd as
# its first process, in a User-mode Linux guest. A client commits rows on one connection all the
# time, and must not lose it.
#
#   restart.sh               under auto-failover, with the guide's target and with a command; then a
#                            restart that fails
#   restart.sh --pacemaker   under the configuration of docs/guides/pacemaker.md
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
. "$here/cluster-page.sh"
. "$here/guides/units-page.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter dh apt dpkg-deb awk runuser
compgen -G '/usr/lib/postgresql/*/bin/postgres' > /dev/null || skip "no PostgreSQL server"
/usr/bin/python3 -c 'import psycopg2' 2> /dev/null || skip "no python3-psycopg2"
case ${1:-} in
    '') manager=auto-failover ;;
    --pacemaker) manager=pacemaker && need corosync pacemakerd crm crm_mon xmllint fuser ;;
    *) echo "usage: restart.sh [--pacemaker]" >&2; exit 2 ;;
esac
need_systemd
need_guest
scratch

share_hosts "$here/guides/restart-guest.sh"
cp "$here/guides/restart.py" "$here/guides/restart-$manager-guest.sh" "$share/"
echo "$manager" > "$share/manager"
share_package
blocks update "Update without stopping the service" operate

# The hosts begin with the same programs in a package of a lower version.
dpkg-deb --raw-extract "$share"/source/replicator_*.deb "$T/old" || die "dpkg-deb"
sed -i '/^Version:/ s/$/~old/' "$T/old/DEBIAN/control"
dpkg-deb -Znone --build "$T/old" "$share/old.deb" > /dev/null || die "dpkg-deb"

if [ $manager = auto-failover ]; then
    bound_s=1500
    share_units
else
    bound_s=2400
    cp "$here/cluster-corosync.conf" "$share/corosync.conf"
    corosync-keygen -l -k "$share/authkey" > "$T/keygen.log" || die "no key for Corosync"
    # Adapt the guide's configuration. Dummy replaces the systemd unit, for which Pacemaker needs
    # D-Bus, and the source address, which this test does not use. Three hosts on one emulated
    # processor need longer timeouts and fewer monitors. crm is slow in the guest, so it runs here,
    # with the package's agents.
    { guide_without reset cl_reset g_pbx && reference_block crm postgresql; } |
        sed -E 's/systemd:asterisk|ocf:replicator:source params ip=[0-9.]*/Dummy/; s/ asterisk / pbx /; s/timeout=[2-4]0s/timeout=120s/g; s/interval=(5|10)s/interval=60s/g' > "$T/cluster.crm"
    echo 'location kernel_client ms_repl role=Promoted 1000: pbx-a' >> "$T/cluster.crm"
    empty_cib > "$share/cib.xml"
    # shellcheck disable=SC2016
    CIB_file=$share/cib.xml unshare --mount sh -c '
        mount -t overlay -o "ro,lowerdir=$0/old/usr:/usr" overlay /usr &&
            crm -F configure load update "$0/cluster.crm"' "$T" > "$T/crm.log" 2>&1 || die "crm"
fi

boot_hosts restart
until_halted $bound_s
