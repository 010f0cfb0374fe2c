# shellcheck shell=bash disable=SC2154,SC2034
# A standby with a released version takes a config, and refuses a key that it lacks before any change.
# Until `replctl upgrade`, no host gets such a key, and all can go back.
spoils_site
RELEASED=${RELEASED:-31148070} . "$here/release/released-build.sh"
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

# reinstall HOST: "Update with a move" in operate.md, with the programs of $bin
reinstall() {
    run "$1" "systemctl stop replicator-failover@pbx"
    install_product "$1"
    run "$1" "systemctl restart repld@pbx && systemctl start replicator-failover@pbx"
    find_roles
}
reinstall pbx-a
install_product pbx-w
run pbx-w "systemctl restart repl-witness"
move_service
takes_calls new
both "cp $file before.toml"
fails "$active" "need feature level 7" "sed '/^\[service/a compare = [\"/etc/motd\"]' $file > new.toml && replctl --config new.toml adjust --all --yes"
fails "$active" "spare_addresses need feature level 7" \
    "sed '/^address *= .10.0.0.1:/a spare_addresses = [\"192.0.2.11:7789\"]' $file > new.toml && replctl --config new.toml adjust --all"
fails "$active" "need feature level 7" "replctl files carry --yes"
both "replctl protect --yes && cmp $file before.toml"

for n in "$standby" "$active"; do bin=$released/ci tools=$released/source/tools reinstall "$n"; done
move_service
takes_calls old
has_records new 1 || die "the released version lacks a call record"
