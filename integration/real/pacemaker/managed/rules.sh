# shellcheck shell=bash disable=SC2154
# check names each fault of the running configuration, and its commands repair them without a restart.
delete() { run "$active" "cibadmin --delete-all --force --xpath \"$1\""; }
spoil_and_repair() {
    delete "//rsc_colocation|//rsc_order"
    delete "//primitive[@id='repl']//op[@name='monitor' or @name='promote']"
    delete "//nvpair[@name='no-quorum-policy' or @name='failure-timeout']"
    run "$active" "cibadmin --query --xpath \"//primitive[@id='files']//op[@name='stop']\" | sed s/60s/5s/ | cibadmin --modify --xml-pipe"
    run "$active" "crm_attribute -t rsc_defaults -n failure-timeout -v 30s && systemctl enable asterisk"
    expect "$active" 0 "replctl check" "no mandatory colocation" "no mandatory order" "no monitor for the role "{Promoted,Unpromoted} \
        "promote of repl .* only 20 s" "stop of files .* only 5 s" "lacks no-quorum-policy" failure-timeout=30s "systemd starts asterisk too"
    follow_check "$active"
    expect "$active" 0 "crm_attribute -q -t rsc_defaults -n failure-timeout && crm_attribute -t rsc_defaults -n failure-timeout -D" ^30s$
}
undisturbed spoil_and_repair

# A cluster that has come from DRBD often has no fencing at all.
add_fencing() {
    run "$active" "crm_attribute -n stonith-enabled -v false"
    delete "//primitive[@id='fence']|//clone[@id!='ms_repl']"
    delete "//nvpair[@name='requires' or @value='panic']"
    is_idle "$active"
    each "attrd_updater -n '#node-unfenced' -D"
    expect "$active" 0 "replctl check" "fencing is off" "default requires from unset to fencing" "stonith-enabled from false to true"
    follow_check "$active"
}
undisturbed add_fencing
