# shellcheck shell=bash disable=SC2154,SC2034
# The first status after a new call counts it, also among the calls that would return.
for calls in 1 2; do
    connect $((998 + 2 * calls))
    await_stored_legs $((2 * calls))
    run "$standby" "replctl status --all | tee shown; grep -E '$calls calls? on $active; .* $calls of $calls would return' shown"
done
