#!/bin/bash
# Protects an Asterisk with each kind of database unit. Each situation begins without a service, and
# with all databases stopped.
#
#   servers.sh [--list | NAME...]   the situations in servers/, or only the named ones
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
. "$here/restore/programs.sh"
. "$here/saved-site.sh"
. "$here/situations.sh"

protect="replctl protect --yes --address $address/24"
units=/usr/lib/systemd/system

# plans OPTIONS TEXT...: the plan of pbx-a must have each text
plans() {
    local text
    run pbx-a "$protect --dry-run $1 2>&1 | tee plan"
    for text in "${@:2}"; do run pbx-a "grep -F -- '$text' plan"; done
}
# protect_both OPTIONS
protect_both() {
    run pbx-a "$protect $1"
    run pbx-b "replctl protect --yes"
    serves pbx-a
    is_clean pbx-a
    is_clean pbx-b
}
fail_over() {
    power_off pbx-a
    wait_for 180 "pbx-b takes over" answers_sip $address
}

# Each situation spoils its site, so the hosts are saved.
set_up() {
    make_hosts
    start_saved_site servers install_site "$bin"/{repld,replctl,repl-witness} "$here"/../../tools/packaging/{systemd,witness}/* "$here/audit/audit-site.sh"
    run pbx-a "systemctl enable --now asterisk"
}
settle() { :; }

run_situations "$@"
