# shellcheck shell=bash disable=SC2154,SC2034
# Asterisk and MariaDB on two hosts and a witness, as docs/guides/asterisk.md protects them.
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
scratch
fetch_debian
make_machines "$debian" pbx-a pbx-b pbx-w
without_phone_system pbx-w
power_on pbx-a pbx-b pbx-w
for n in pbx-a pbx-b; do set_up_odbc $n; done
set_up_asterisk pbx-a
take_stock pbx-a pbx-b pbx-w

ln -s "$packages" "$T/packages"
install_packages
follow pbx-w witness
follow pbx-a init
run pbx-b "$(init_for_others < "$T/commands.log")"
on pbx-a "replctl certs witness" 2> /dev/null | run pbx-w "repl-witness add" || exit
follow pbx-a protect
follow pbx-b standby
has_changed pbx-a file mount address route rule bpf unit priority

follow pbx-b undo
follow pbx-a undo
for n in pbx-a pbx-b; do removal_step $n remove; done
removal_step pbx-w remove-witness
# The table lets the service's units stay disabled on the standby. Their start must undo all of that.
! may_remain UNIT || run pbx-b "systemctl enable --now mariadb.socket mariadb asterisk"
only_listed_remains pbx-a pbx-b pbx-w
