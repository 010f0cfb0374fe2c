#!/bin/bash
# Situations on a real FreeSWITCH, protected with --recover-calls.
#
#   freeswitch.sh [--list | NAME...]   the situations in freeswitch/, or only the named ones
#
#   FREESWITCH=DIR   FreeSWITCH for the hosts' Debian, laid out as its packages install it:
#                    usr/bin/freeswitch, its own libraries, usr/lib/systemd/system/freeswitch.service,
#                    and the vanilla settings in etc/freeswitch
#   CUTS=N           the rounds of "power", "move" and "twice"; the default is 3
#   CALLS=N AT_ONCE=N SEED=N   the calls of "histories"; the defaults are 50, 50 and 1
. "$(dirname "$0")/../lib.sh"
. "$here/freeswitch/freeswitch-site.sh"
. "$here/situations.sh"

set_up() {
    boot_stock_site "$site_label" pbx-a pbx-b pbx-w
    run pbx-a "cp -a /etc/freeswitch stock"
    protect_site --recover-calls
    start_phones
}
settle() {
    find_roles
    fs hupall > /dev/null
    register udp {1000..1019}
}
run_situations "$@"
