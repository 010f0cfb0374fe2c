# shellcheck shell=bash disable=SC2154,SC2034
# A standby with a released version takes a config, and refuses a key that it lacks before any change.
spoils_site
RELEASED=${RELEASED:-1c358ee0} . "$here/release/released-build.sh"
build_released
# A released repld cannot join at this feature level, so the released programs make a new site.
remove_machines
need_site
make_site adjust-all-beside-released pbx-a pbx-b pbx-w
bin=$released/ci tools=$released/source/tools boot_site
set_up_ssh pbx-a pbx-b
install_product pbx-b
run pbx-b "replctl restart"
active=pbx-b standby=pbx-a
wait_for 30 "the service moves" on pbx-b "replctl move pbx-b" >> "$T/commands.log" 2>&1
both "cp $file before.toml"
fails "$active" "on $standby: .*unknown key" "sed '/^\[service/a compare = [\"/etc/motd\"]' $file > new.toml && replctl --config new.toml adjust --all --yes"
both "cmp $file before.toml"
run "$active" "printf '[scrub]\nevery = \"1d\"\n' >> $file && replctl adjust --all | grep '$standby: changed: .scrub'"
have_the_config "$standby"
