# shellcheck shell=bash disable=SC2154,SC2034
# A call survives although the databases that FreeSWITCH does not sync are torn.
connect 1000
await_stored_legs 2
lost=$active
run "$lost" 'pkill -STOP -x freeswitch && cd /var/lib/freeswitch/db &&
    for name in core sofia_reg_internal; do dd if=/dev/urandom of=$name.db bs=4k seek=1 count=40 conv=notrunc,fsync || exit; done'
power_off "$lost"
are_recovered 1000
run "$standby" "ls /var/lib/freeswitch/db/{core,sofia_reg_internal}.db.damaged"
power_on "$lost"
