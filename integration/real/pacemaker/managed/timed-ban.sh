# shellcheck shell=bash disable=SC2154
# The reporter notices the begin and the end of a timed ban, which change nothing in the
# configuration. Beside the expired ban it runs no simulation.
begin=$((EPOCHSECONDS + 20))
at() { date -u -d "@$((begin + $1))" '+%FT%TZ'; }
run "$active" "cibadmin --create --scope constraints --xml-pipe" << END
<rsc_location id="timed" rsc="g_pbx"><rule id="timed-rule" score="-INFINITY">
  <expression id="timed-node" attribute="#uname" operation="eq" value="$standby"/>
  <date_expression id="timed-date" operation="in_range" start="$(at 0)" end="$(at 15)"/>
</rule></rsc_location>
END
# The verbs would ask Pacemaker themselves if the unit were slow.
report="python3 -c 'import socket as s; c = s.socket(s.AF_UNIX); c.connect(\"/run/replicator/pbx/pacemaker.sock\"); print(c.makefile().read())'"
is_free() { gives "$active" 0 "$report" '"Ok"' && ! grep -q banned "$T/said.log"; }
is_free || [ $EPOCHSECONDS -ge $begin ] || die "the ban counts before its time"
wait_for 40 "the ban begins" gives "$active" 0 "$report" "g_pbx is banned from $standby"
wait_for 40 "the ban ends" is_free

printf '#!/bin/sh\necho run >> /run/simulations\nexec /usr/sbin/crm_simulate "$@"\n' > "$T/crm_simulate"
put "$active" /usr/local/sbin "$T/crm_simulate"
is_spared() { run "$active" "rm -f /run/simulations" && is_free && is_free && on "$active" "test ! -e /run/simulations"; }
wait_for 20 "the reporter keeps its view" is_spared
run "$active" "rm /usr/local/sbin/crm_simulate && crm -F configure delete timed"
