# shellcheck shell=bash disable=SC2154,SC2034
# A standby with 0.4.0 is not compared, and a drill through it does not count as passed.
# The steps of `replctl check` then complete the update. A new site has none.
spoils_site
. "$here/release/update-steps.sh"
for n in pbx-a pbx-b; do has_no_steps $n; done
RELEASED=1ebca25f . "$here/release/released-build.sh"
build_released
# A released repld cannot join at this feature level, so the released programs make a new site.
remove_machines
need_site
make_site offer-beside-released pbx-a pbx-b pbx-w
bin=$released/ci boot_site
set_up_ssh pbx-a pbx-b
install_product pbx-b
run pbx-b "replctl restart"
wait_for 30 "the service moves" on pbx-b "replctl move pbx-b" >> "$T/commands.log" 2>&1
find_roles
has_verdict "$active" "^pbx is ok.*ports and trunks[a-z ]* of $standby are not compared"
drill_says 0 "the drill is incomplete" "the older version on $standby does not test"
find_roles

install_product pbx-w
run pbx-w "systemctl restart repl-witness"
find_roles
run pbx-a "replctl move pbx-a"
find_roles
install_product pbx-a
run pbx-a "replctl upgrade 2>&1 | grep 'only 7 of .* still runs repld 0.4.0'"
list_steps pbx-a
has_step "move --when-idle pbx-b"
# These hosts use nbdfuse.
take_step "has to leave this host"
find_roles
list_steps pbx-b
take_step "feature level"
find_roles
takes_calls updated
for n in pbx-a pbx-b; do has_no_steps $n; done
