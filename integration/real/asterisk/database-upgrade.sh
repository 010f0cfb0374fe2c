#!/bin/bash
# Follows "Upgrade the database" in docs/guides/operate.md, from MariaDB 10.5 to the release of the
# hosts' Debian. It has a root of its own.
#
#   database-upgrade.sh [--list | NAME...]   the situations in database-upgrade/, or only the named ones
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/asterisk/protected-site.sh"

page=$here/../../docs/guides/operate.md
debian_name=old-database debian_packages=("${debian_packages[@]/mariadb-server/mariadb-server-10.5/bullseye}")
# The machines reach no mirror.
install_new="DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ./mariadb-server/*.deb"

set_up() {
    [ "$debian_release" != sid ] || skip "sid has no MariaDB 10.5"
    need_site
    make_site "$site_label" pbx-a pbx-b pbx-w
    boot_site
    offer_package mariadb-server pbx-a pbx-b
    new_release=$(on pbx-a "dpkg-deb -f mariadb-server/mariadb-server_*.deb Version" | grep -oP '^\d+:\K\d+\.\d+') ||
        die "the new MariaDB has no version"
    find_roles
    takes_calls old
}

# follow_guide LINES: runs those lines of the guide's block, such as 1,3
follow_guide() {
    local lines line
    mapfile -t lines < <(block text database | sed -n "$1p")
    [ ${#lines[@]} != 0 ] || die "the guide has no lines $1"
    for line in "${lines[@]/apt-get install mariadb-server/$install_new}"; do run "${line%%#*}" "${line#*# }" <<< pbx; done
}

survives_a_power_cut() {
    find_roles
    takes_calls new
    power_off pbx-a
    active=pbx-b
    wait_for 30 "pbx-b has both records" has_records ___ 2 2> /dev/null
    run pbx-b "mariadb -e 'select version()' | grep -F $new_release"
}
run_situations "$@"
