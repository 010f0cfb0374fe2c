# shellcheck shell=bash disable=SC2154,SC2034
# A peer whose process stalls is no reason to change the path, or to report one.
await_first_path
start_held_call
began_at=$(date '+%F %T')
for n in pbx-a pbx-b; do
    for seconds in 0.8 1.2 1.6 2; do
        run $n "pkill -STOP -x repld && sleep $seconds; pkill -CONT -x repld"
        settle_site
    done
done
for n in pbx-a pbx-b; do
    ! journal $n --since "$began_at" -u repld@pbx | grep -E 'path-lost|connected to .* at 192' || die "a pause has changed the path"
done
