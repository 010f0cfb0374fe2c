# shellcheck shell=bash disable=SC2154
# A cluster that was stopped on purpose shuts down without a wait, and the verdict names the way back.
typed "$active" stop
expect "$active" 0 "replctl status; replctl status --all" stop-all-resources
! grep "replctl promote" "$T/said.log" || die "the advice is to promote by hand"
for n in "${hosts[@]}"; do
    expect "$n" 0 "replctl can-stop"
    shut_down "$n"
done
power_on "${hosts[@]}"
wait_for 30 "the verdict names the stop" gives pbx-a 0 "replctl status --all" stop-all-resources
follow_status pbx-a
