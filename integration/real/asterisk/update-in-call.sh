#!/bin/bash
# Protects Asterisk with a released version, and updates one machine after the other as "replctl
# check" says. The active host is a guest with the kernel's NBD client. A call with audio must outlive
# the update, and an outage of the switch afterwards. RELEASED names the released commit.
# The hosts' disks have a cloud's limits, and the released version ages the cluster first.
. "$(dirname "$0")/../lib.sh"
. "$here/asterisk/site.sh"
. "$here/asterisk/events.sh"
. "$here/past.sh"
. "$here/release/released-build.sh"
. "$here/release/update-steps.sh"

# keeps_call LABEL COMMAND...
keeps_call() {
    local ended silence
    empty_disk_caches
    "${@:2}"
    settle_site
    takes_calls "$1"
    read -r ended silence < <(call_since "$mark")
    mark=$(call_mark)
    [ "$ended" = 0 ] || die "$1: the call has ended"
    say "$1: the call is kept; longest silence $silence s"
}
runs_no_old_program() { on "$1" "! grep '/repl.* (deleted)' <(ls -l /proc/[0-9]*/exe 2> /dev/null)" >> "$T/commands.log"; }
is_before_0_4() { [[ $commit == @(1c358ee0|31148070) ]]; }

# The old and the new host judge the cluster, and give each other a changed config.
adjust_each_other() {
    local file=/etc/replicator/pbx.toml
    set_up_ssh pbx-a pbx-b
    run pbx-a "printf '[scrub]\nevery = \"1d\"\n' >> $file && replctl adjust --all | grep 'pbx-b: changed: .scrub'"
    run pbx-b "sed -i 's/^every = \"1d\"/every = \"2d\"/' $file && replctl adjust --all | grep 'pbx-a: changed: .scrub'"
    run pbx-a "grep '^every = \"2d\"' $file"
    wait_for 30 "the old host finds the cluster ok" on pbx-a "replctl status --all | grep '^pbx is ok' > /dev/null"
}

follow_check() {
    install_product pbx-b
    list_steps pbx-b
    names_older "pbx-w runs an older version.*systemctl restart repl-witness"
    install_product pbx-w
    run pbx-w "systemctl restart repl-witness"
    settle_site
    take_step "running repld"
    settle_site
    is_before_0_4 || adjust_each_other
    install_product pbx-a
    list_steps pbx-a
    lacks_step "runs an older version"
    [ "$commit" != 1c358ee0 ] || has_step "restart --only attach && replctl restart"
    if is_before_0_4; then
        grep -q "files carry" "$T/check.log" || die "check names no file to carry"
        has_step 'spare_addresses = ."192.0.2.11:7789"'
        take_step "endpoint for the probe"
    fi
    take_step "running repld"
}

need_site
build_released
keep_in_memory
make_site update-in-call pbx-a pbx-b pbx-w
give_own_kernel pbx-a
each_host give_cloud_disk
bin=$released/ci tools=$released/source/tools without_limits start_site
# The upgrade step of 0.3.0. Until it is done, a stall of under a second can move the service.
lease=$(grep -o -m 1 'add `lease_ms = [0-9]*`' "$root/CHANGELOG.md" | cut -d '`' -f 2)
[ -n "$lease" ] || die "the changelog has no upgrade step for the lease"
for n in pbx-b pbx-a; do run $n "grep lease_ms /etc/replicator/pbx.toml || { printf '\n[policy]\n$lease\n' >> /etc/replicator/pbx.toml && replctl adjust; }"; done
settle_site
is_before_0_4 || { age_cluster "$active" /srv/pbx; settle_site; }
run pbx-b "replctl move pbx-a"
settle_site
run pbx-a "grep '^/dev/nbd.* $mariadb_data ' /proc/mounts"
say "$commit holds a call"

mark=$(call_mark)
keeps_call update follow_check
for n in pbx-a pbx-b pbx-w; do wait_for 5 "$n runs only the new programs" runs_no_old_program $n; done
! is_before_0_4 || run pbx-a "grep 'need feature level 7' <(replctl files carry --yes 2>&1)"
list_steps pbx-a
if (($(released_level) == $(current_level))); then lacks_step "feature level"; else keeps_call feature-level take_step "feature level"; fi
! is_before_0_4 || run pbx-a "replctl protect --yes && ! grep carry /etc/replicator/pbx.toml && grep /etc/odbc.ini <(replctl files carry --dry-run)"
run pbx-a "asterisk -rx 'pjsip show endpoints' | grep replicator-probe"
# The units were started by the old version, and the new one must be able to silence them.
keeps_call switch switch_off 6
# The guest's kernel has refused real-time priority beside the old units. This step ends the call.
if is_before_0_4; then
    # The step appears once repld has asked for the priority again, after the old guard has ended.
    names_priority() { list_steps pbx-a && grep -q "real-time priority" "$T/steps"; }
    wait_for 10 "check names Asterisk's priority" names_priority
    take_step "real-time priority"
    wait_for 10 "Asterisk has its priority" on pbx-a "ps -o cls= -C asterisk | grep RR > /dev/null"
    wait_for 30 "the cluster is ok" site_is_ok
fi
for n in pbx-a pbx-b; do has_no_steps $n; done

run pbx-a "replctl move pbx-b"
settle_site
has_records update 1 || die "pbx-b lacks a call record"
takes_calls moved
say "pbx-b has taken over"
