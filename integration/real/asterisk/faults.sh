# shellcheck shell=bash disable=SC2154,SC2034
# The faults of asterisk.sh. Each begins on a healthy cluster, checks the result that the guide
# states, and repairs the fault. $victim is the host that was active. All other faults are among the
# events of twin.sh, which makes the same checks of the records and the address.

faults=(power frozen-asterisk isolated frozen-supervisor reboot upgrade)

# survive FAULT
survive() {
    settle
    await_write_back
    victim=$active
    echo "--- $1, at $(date +%T)" >> "$T/commands.log"
    "fault_${1//-/_}"
    settle
    never_on_two_hosts
    say "$1: $victim served before, and $active serves now"
}

main_pid() { on "$victim" "systemctl show --value -p MainPID $1"; }
is_gone() { on "$victim" "[ ! -d /proc/$1 ]"; }
# end_by SIGNAL UNIT: signals the unit's main process, and waits until that process is gone
end_by() {
    local pid
    pid=$(main_pid "$2")
    [ "$pid" -gt 1 ] || die "$2 does not run on $victim"
    run "$victim" "kill -$1 $pid"
    wait_for 40 "$2 is replaced after SIG$1" is_gone "$pid"
}
is_idle() { on "$1" "! pidof asterisk mariadbd && ! mountpoint $mariadb_data" > /dev/null; }

fault_power() {
    power_off "$victim"
    await_answer
    active=$standby
    print_outage
    serves_on "$standby"
    power_on "$victim"
    is_idle "$victim" || die "the phone system runs on $victim after its boot"
}

fault_frozen_asterisk() {
    end_by STOP asterisk
    serves_on "$victim"
    settle
    end_by STOP asterisk
    serves_on "$standby"
}

# The host cannot learn of the failover, so it keeps its silenced service until the cables are back.
fault_isolated() {
    local asterisk
    asterisk=$(main_pid asterisk)
    cut_cable "$victim" replication
    cut_cable "$victim" phones
    serves_on "$standby"
    ! is_gone "$asterisk" || die "$victim has killed Asterisk without news of a failover"
    mend_cable "$victim" phones
    mend_cable "$victim" replication
    wait_for 30 "$victim stops the service and unmounts" is_idle "$victim"
}

# The host is also cut off, so that the standby takes over while auto-failover cannot act.
fault_frozen_supervisor() {
    run "$victim" "systemctl kill --kill-whom=main --signal=STOP replicator-failover@pbx"
    fault_isolated
}

fault_reboot() {
    reboot_machine "$victim"
    serves_on "$standby"
    journal "$victim" -u mariadb | grep 'mariadbd\[' | tail -n 1 | grep -q 'Shutdown complete' || die "MariaDB did not stop cleanly"
}

# dpkg-reconfigure runs the packages' scripts, which stop and start the units as in an upgrade.
fault_upgrade() {
    local upgrade="dpkg-reconfigure -f noninteractive asterisk mariadb-server"
    run "$standby" "$upgrade"
    is_idle "$standby" || die "the upgrade has started the phone system on the standby"
    run "$victim" "$upgrade"
    settle
    serves_on "$victim"
    run "$victim" "replctl maintenance on && $upgrade"
    run "$victim" "systemctl start mariadb asterisk && replctl maintenance off"
    serves_on "$victim"
}
