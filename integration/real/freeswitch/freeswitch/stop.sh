# shellcheck shell=bash disable=SC2154,SC2034
# An operator's stop hangs up, and those calls do not return.
for command in "replctl service stop && replctl service start" "systemctl restart freeswitch"; do
    connect 1000
    await_stored_legs 2
    run "$active" "$command"
    await_phones idle 1000 1001
    has_no_old_call "$command"
    settle
done
