# shellcheck shell=bash disable=SC2154
# The faults of cluster.sh, and the checks after each one. A fault is a function fault_NAME, with an
# optional prepare_NAME. Source this file after cluster-hosts.sh.

status_json() { enter "$1" timeout 5 replctl --config "$T/pbx.toml" status --json 2> /dev/null; }
status_of() { enter "$1" timeout 5 crm_mon -1 --output-as=xml 2> /dev/null; }

# ask_crm_mon XPATH: prints the first non-empty result from any host. A host that has just
# booted has no status yet.
ask_crm_mon() {
    local n answer
    for n in "${names[@]}"; do
        has_power "$n" || continue
        answer=$(status_of "$n" | xmllint --xpath "string($1)" - 2> /dev/null)
        [ -z "$answer" ] || { echo "$answer"; return; }
    done
    return 1
}
# Print the promoted host, and Pacemaker's designated controller (DC).
active() { ask_crm_mon '//resource[@id="repl" and (@role="Promoted" or @role="Master")]/node/@name'; }
dc() { ask_crm_mon '//current_dc/@name'; }
others() { local n; for n in "${names[@]}"; do [ "$n" = "$1" ] || echo "$n"; done; }

# Whether the cluster is healthy: all hosts are online, one serves, all are up to date, none is
# fenced, and Pacemaker is idle. Also boots any host that has reset itself.
settled() {
    local at count
    revive
    at=$(observer)
    count=$(status_of "$at" | xmllint --xpath 'count(//nodes/node[@online="true" and @pending="false" and @unclean="false"])
        + 10 * count(//clone[@id="ms_repl"]/resource[(@role="Promoted" or @role="Master") and @failed="false" and @blocked="false"])
        + 100 * count(//clone[@id="ms_repl"]/resource[@role="Unpromoted" or @role="Slave"])
        + 1000 * count(//resource[@id="pbx" and @role="Started" and @failed="false"])' - 2> /dev/null)
    [ "$count" = $((1013 + 100 * (${#data_hosts[@]} - 1))) ] || return
    [ "$(enter "$at" timeout 5 crmadmin -q -S "$(dc)" 2>&1 | grep -c S_IDLE)" = 1 ] || return
    enter "$at" timeout 10 repl-fence --config "$T/pbx.toml" status > "$T/fences" 2> /dev/null && ! grep -q 'FENCED' <(tail -n +2 "$T/fences") || return
    everybody_has_everything "$(active)"
}
everybody_has_everything() {
    status_json "$1" | /usr/bin/python3 -c '
import json, sys
status = json.load(sys.stdin)
has_everything = lambda peer: peer["role"] == "Witness" or (peer["disk_state"] == "UpToDate" and peer["membership"] == "member")
sys.exit(not (status["role"] == "Primary" and all(p["connection"] == "Connected" and has_everything(p) for p in status["peers"])))' 2> /dev/null
}

acknowledged() { cat "$T/rows" "$T/recordings" | wc -l; }
rows_answered() { wc -l < "$T/rows"; }
recordings_answered() { wc -l < "$T/recordings"; }
more_than() { [ "$(rows_answered)" -gt "$1" ] && [ "$(recordings_answered)" -gt "$2" ]; }
# Waits until the database client and the recording client both get answers again.
goes_on() {
    local rows recordings
    rows=$(($(rows_answered) + 10)) recordings=$(($(recordings_answered) + 5))
    wait_for 60 "after $fault clients get answers" more_than $rows $recordings
}

now() { date +%s.%3N; }

# under FAULT: causes the fault, waits for the recovery, and checks that no acknowledged data is
# lost
fault=start faults_done=0
under() {
    local from at
    fault=$1
    from=$(active) || die "nobody serves before $fault"
    faults_done=$((faults_done + 1))
    local prepared=prepare_${fault//-/_}
    if declare -F "$prepared" > /dev/null; then
        "$prepared" "$from"
        from=$(active) || die "nobody serves before $fault"
    fi
    say "$faults_done: $fault, where $from serves and $(dc) decides"
    at=$(now)
    "fault_${fault//-/_}" "$from"
    goes_on
    wait_for 150 "after $fault the hosts are whole again" settled
    outside /usr/bin/python3 "$here/cluster.py" check $vip $port "$T/rows" "$T/recordings" > "$T/check" 2>&1 || die "after $fault: $(cat "$T/check")"
    python outage "$fault" "$at" "$T/rows" "$T/recordings" "$T"/*/host/alerts | tee -a "$T/outages"
    say "$(active) serves; $(cat "$T/check")"
}

fault_power() {
    power_off "$1"
    goes_on
    power_on "$1"
}

prepare_power_of_dc() {
    [ "$1" != "$(dc)" ] || return
    enter "$(observer)" crm_resource --resource ms_repl --move --promoted --node "$(dc)" > /dev/null 2>&1 || die "move to the DC"
    wait_for 60 "the DC serves" is_serving "$(dc)"
    enter "$(observer)" crm_resource --resource ms_repl --clear > /dev/null 2>&1
    wait_for 60 "the hosts are whole after the move" settled
}
is_serving() { [ "$(active)" = "$1" ]; }
fault_power_of_dc() { fault_power "$1"; }

fault_partition() {
    cables cut "$1" replication phones
    goes_on
    cables mend "$1" replication phones
}

# Cuts only the replication network. Corosync and repld have a second one, so Pacemaker must not act.
fault_cable() {
    local before
    before=$(noted)
    cables cut "$1" replication
    wait_for 10 "$1 reports the lost path" reports_lost_path "$1"
    wait_for 30 "the hosts are whole without the cable" settled
    goes_on
    cables mend "$1" replication
    is_serving "$1" && ! noted_more "$before" || die "Pacemaker has acted on the loss of one cable"
}
reports_lost_path() { status_json "$1" | grep -q path-lost; }

# Blocks replication on both networks, as a firewall would. All hosts stay in Corosync's cluster.
fault_replication() {
    local end
    for end in sport dport; do enter "$1" ip rule add ipproto tcp $end 7789 blackhole || die "no rule on $1"; done
    goes_on
    # A host that has reset itself has lost the rules.
    for end in sport dport; do enter "$1" ip rule del ipproto tcp $end 7789 blackhole 2> /dev/null; done
}

fault_freeze() {
    freeze_host "$1" || die "freeze of $1"
    goes_on
    thaw_host "$1" || die "thaw of $1"
}

# kill_on NODE PROGRAM: kills the program, and waits until Pacemaker reacts. pkill is safe here,
# because each host has its own PID namespace.
kill_on() {
    local before
    before=$(noted)
    enter "$1" pkill -KILL -x "${2:0:15}" || die "kill of $2 on $1"
    wait_for 30 "the end of $2 is noticed" noted_more "$before"
}
noted() { cat "$T"/*/host/alerts | grep -c ' node \|:stop \|:demote \|:start '; }
noted_more() { [ "$(noted)" -gt "$1" ]; }

fault_repld() { kill_on "$1" repld; }

# Boots another host whose repld is slow to start, as with a long journal. The healthy hosts must
# not wait for it.
prepare_slow_repld() {
    local before
    late=$(others "$1" | head -n 1)
    power_off "$late"
    touch "$T/$late/host/slow"
    before=$(starts_on "$late")
    power_on "$late"
    wait_for 60 "the resource of the disk is started on $late" begins_on "$late" "$before"
}
starts_on() { grep -c ' repl:start ' "$T/$1/host/alerts"; }
begins_on() { [ "$(starts_on "$1")" -gt "$2" ] || enter "$1" pgrep -f 'replicator/volume start' > /dev/null; }
fault_slow_repld() {
    fault_repld "$1"
    goes_on
    rm "$T/$late/host/slow"
}

# Kills the PBX while a slow start of another resource blocks Pacemaker. The failure must still be
# on record when Pacemaker continues.
fault_slow_start() {
    want slow Started
    wait_for 20 "the slow resource starts" slow_starts
    enter "$1" pkill -KILL -f 'cluster.py serve' || die "no recorder on $1"
    wait_for 120 "the slow resource has started" slow_has_started
    goes_on
    want slow Stopped
}
slow_starts() { local n; for n in "${names[@]}"; do enter "$n" pgrep -f 'heartbeat/Delay start' > /dev/null && return; done; return 1; }
slow_has_started() { ! slow_starts && [ "$(ask_crm_mon '//resource[@id="slow"]/@role')" = Started ]; }
want() { enter "$(observer)" crm_resource --meta --resource "$1" --set-parameter target-role --parameter-value "$2" > /dev/null || die "$1 is to be $2"; }

fault_corosync() { kill_on "$1" corosync; }
fault_controld() { kill_on "$1" pacemaker-controld; }

fault_move() {
    enter "$1" crm_standby -N "$1" -v on || die "standby"
    wait_for 60 "another host serves" moved "$1"
    goes_on
    enter "$1" crm_standby -N "$1" -D
}
moved() { local to; to=$(active); [ -n "$to" ] && [ "$to" != "$1" ]; }

# Not a fault: follows "Update with a move" in docs/guides/operate.md, with the active host last.
fault_upgrade() {
    local n
    for n in $(others "$1") "$1"; do upgrade "$n"; done
}
upgrade() {
    local pid
    enter "$1" crm_standby -N "$1" -v on || die "standby of $1"
    wait_for 60 "nothing runs on $1" runs_nothing "$1"
    installed "$1"
    pid=$(enter "$1" pgrep -x repld) || die "no repld on $1"
    enter "$1" kill -TERM "$pid"
    wait_for 40 "the new repld of $1 runs, and has everything" upgraded "$1"
    enter "$1" crm_standby -N "$1" -D || die "$1 is not taken back"
    wait_for 60 "after the upgrade of $1 the hosts are whole" settled
}
runs_nothing() {
    [ "$(status_of "$1" | xmllint --xpath "count(//resource[not(starts-with(@resource_agent, 'stonith:'))]/node[@name='$1'])" - 2> /dev/null)" = 0 ] && moved "$1"
}
upgraded() {
    local pid
    pid=$(enter "$1" pgrep -x repld) && [ "$(enter "$1" stat -L -c %i "/proc/$pid/exe")" = "$(stat -c %i "$T/$1/sbin/repld")" ] &&
        everybody_has_everything "$(active)"
}

# Switches both other hosts off. Clients must get no answers until the majority is back.
fault_others_off() {
    local n before
    for n in $(others "$1"); do power_off "$n"; done
    # Wait until the lease has expired and the clients have logged their last answers.
    sleep 3
    before=$(acknowledged)
    sleep "${2:-2}"
    [ "$(acknowledged)" = "$before" ] || die "$1 alone answers"
    for n in $(others "$1"); do power_on "$n"; done
}
# The outage outlasts the timeout of any monitor that writes to the disk.
fault_others_off_long() { fault_others_off "$1" 60; }

fault_all_off() {
    local n
    for n in "${names[@]}"; do power_off "$n"; done
    for n in "${names[@]}"; do power_on "$n"; done
}

tenths() { echo "$(($1 / 10)).$(($1 % 10))"; }
fault_flapping() {
    local turns
    for ((turns = 0; turns < 6; turns++)); do
        cables cut "$1" replication phones
        sleep "$(tenths $((1 + RANDOM % 9)))"
        cables mend "$1" replication phones
        sleep "$(tenths $((1 + RANDOM % 9)))"
    done
}

# Makes another host miss more data than the journal holds, and return just before the fault.
prepare_catch_up() {
    late=$(others "$1" | head -n 1)
    power_off "$late"
    goes_on
    enter "$1" dd if=/dev/urandom of=/srv/pbx/bulk bs=1M count=100 oflag=direct conv=notrunc status=none || die "the bulk of writes"
    power_on "$late"
    wait_for 30 "$late is connected" connected "$1" "$late"
}
connected() {
    status_json "$1" | /usr/bin/python3 -c '
import json, sys
sys.exit(not any(p["name"] == sys.argv[1] and p["connection"] == "Connected" for p in json.load(sys.stdin)["peers"]))' "$2" 2> /dev/null
}
fault_catch_up() { fault_power "$1"; }
