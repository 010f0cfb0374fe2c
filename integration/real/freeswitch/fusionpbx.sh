#!/bin/bash
# Situations on a real FusionPBX, protected with --recover-calls.
#
#   fusionpbx.sh [--list | NAME...]   the situations in fusionpbx/, or only the named ones
#
#   FREESWITCH=DIR            as for freeswitch.sh, with mod_lua, mod_pgsql, mod_xml_cdr and mod_local_stream
#   FUSIONPBX=DIR             the sources of fusionpbx/fusionpbx, branch 5.5
#   FUSIONPBX_INSTALLER=DIR   the sources of fusionpbx/fusionpbx-install.sh
#   CUTS=N                    the rounds of "power"; the default is 3
. "$(dirname "$0")/../lib.sh"
. "$here/freeswitch/fusionpbx-site.sh"
. "$here/situations.sh"

set_up() {
    boot_fusionpbx_site "$site_label"
    protect_site --recover-calls
    start_phones
    register udp {1000..1004}
}
settle() {
    find_roles
    fs hupall > /dev/null
    await_phones idle {1000..1004}
}
run_situations "$@"
