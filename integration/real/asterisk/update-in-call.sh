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
    adjust_each_other
    install_product pbx-a
    list_steps pbx-a
    lacks_step "runs an older version"
    take_step "running repld"
}

need_site
build_released
keep_in_memory
make_site update-in-call pbx-a pbx-b pbx-w
give_own_kernel pbx-a
each_host give_cloud_disk
bin=$released/ci tools=$released/source/tools without_limits start_site
settle_site
age_cluster "$active" /srv/pbx
settle_site
run pbx-b "replctl move pbx-a"
settle_site
run pbx-a "grep '^/dev/nbd.* $mariadb_data ' /proc/mounts"
say "$commit holds a call"

mark=$(call_mark)
keeps_call update follow_check
for n in pbx-a pbx-b pbx-w; do wait_for 5 "$n runs only the new programs" runs_no_old_program $n; done
list_steps pbx-a
if (($(released_level) == $(current_level))); then lacks_step "feature level"; else keeps_call feature-level take_step "feature level"; fi
run pbx-a "asterisk -rx 'pjsip show endpoints' | grep replicator-probe"
# The units were started by the old version, and the new one must be able to silence them.
keeps_call switch switch_off 6
for n in pbx-a pbx-b; do has_no_steps $n; done

run pbx-a "replctl move pbx-b"
settle_site
has_records update 1 || die "pbx-b lacks a call record"
takes_calls moved
say "pbx-b has taken over"
