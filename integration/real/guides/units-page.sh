# shellcheck shell=bash disable=SC2154
# The systemd units that docs/guides/failover.md prints. Source this file after guest.sh.

# share_units: writes each unit to its own file in $share/units
share_units() {
    awk -v to="$share/units/" '
        /^```ini$/ { on = 1; next }
        /^```/ { on = 0 }
        on && /^# [^ ]+\.(service|mount|target|conf)(:.*)?$/ { file = $2; sub(/:$/, "", file); dir = to file; sub(/[^\/]*$/, "", dir); system("mkdir -p " dir) }
        on && file { print > (to file) }
    ' "$here/../../docs/guides/failover.md"
    [ -s "$share/units/pbx.target" ] || die "docs/guides/failover.md prints no pbx.target"
}
