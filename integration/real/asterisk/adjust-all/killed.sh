# shellcheck shell=bash disable=SC2154,SC2034
# The command and its children are killed at each step. The service and its standby come back by
# themselves each time, and the next run continues.
add_directory /opt/killed
on "$active" "replctl adjust --all --facts" > "$T/facts.json" || die "no facts"
[ -z "${REFRESH:-}" ] || cp "$T/facts.json" "$here/../../tools/manager/operate/src/rollout/plan/tests/new-directory.json"
mapfile -t steps < <(on "$active" "replctl adjust --all --dry-run" | sed -n 's/^  [0-9]*\. //p')
[ ${#steps[@]} -ge 7 ] || die "too few steps: ${steps[*]}"
for step in "${steps[@]}"; do
    # A kill can come so late that the next run no longer needs this step.
    on "$active" "replctl adjust --all --dry-run | grep -F '. $step' > /dev/null" || continue
    kill_at "] $step" "adjust --all --yes"
done
run "$active" "replctl adjust --all --yes"
have_the_config pbx-a pbx-b
find_roles

run "$active" "grep hello /srv/pbx/opt/killed/one"
for step in 1 2 3 4 5; do
    run "$active" "echo carried-$step > /opt/carried-$step"
    kill_at "^.$step/5" "files carry --yes /opt/carried-$step"
    run "$active" "replctl files carry --yes /opt/carried-$step && grep -rx carried-$step /srv/pbx/.carried"
    have_the_config "$standby"
done
