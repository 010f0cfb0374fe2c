# shellcheck shell=bash disable=SC2154,SC2034
# A third host joins after an interruption, and later misses two changes while it is off.
spoils_site
add_pbx_c
run pbx-c "hostname other"
fails "$active" "is not named pbx-c" "replctl adjust --all --yes"
run pbx-c "hostname pbx-c && [ ! -e /etc/replicator/pbx.secret ]"
interrupt_at "$active: changed"
run "$active" "replctl adjust --all --yes"
have_the_config "$standby" pbx-c
find_roles

power_off pbx-c
fails "$active" "not confirmed on pbx-c" "printf '[scrub]\nevery = \"1d\"\n' >> $file && replctl adjust --all"
fails "$standby" "not confirmed on pbx-c" "sed -i s/1d/2d/ $file && replctl adjust --all"
power_on pbx-c
has_verdict "$active" "pbx-c has missed a change"
run "$active" "replctl adjust --all && replctl certs roll --all && replctl certs roll --finish --all"
have_the_config "$standby" pbx-c
find_roles
run "$active" "replctl move pbx-c"
