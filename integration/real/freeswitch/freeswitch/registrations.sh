# shellcheck shell=bash disable=SC2154,SC2034
# The phones stay registered if a power cut tears only the table of dialogs, which each call changes.
has_registrations() {
    [ "$(on "$active" "sqlite3 -readonly /var/lib/freeswitch/db/sofia_reg_internal.db" <<< "SELECT count(DISTINCT sip_user) FROM sip_registrations" 2>&1)" = 20 ]
}
wait_for 5 "the server has stored the registrations" has_registrations
run "$active" "bash -e" << 'END'
cd /var/lib/freeswitch/db
rm -f ./*.damaged
page=$(sqlite3 -readonly -cmd '.timeout 5000' sofia_reg_internal.db "SELECT rootpage FROM sqlite_master WHERE name = 'sip_dialogs'")
pkill -STOP -x freeswitch
dd if=/dev/zero of=sofia_reg_internal.db bs=4k seek=$((page - 1)) count=1 conv=notrunc,fsync
sync -f .
END
lose_power
mend_site
run "$active" "ls /var/lib/freeswitch/db/sofia_reg_internal.db.damaged"
connect 1000
