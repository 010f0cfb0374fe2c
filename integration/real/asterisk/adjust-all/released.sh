# shellcheck shell=bash disable=SC2154,SC2034
# A host with a released version and one with this version decide alike in both directions, also while
# only its replctl is updated.
spoils_site
. "$here/release/released-build.sh"
build_released
old=$standby new=$active
run "$old" "systemctl stop replicator-failover@pbx"
bin=$released/ci tools=$released/source/tools install_product "$old"
run "$old" "systemctl restart repld@pbx && systemctl start replicator-failover@pbx"
find_roles

# adjusts FROM TO DAYS: a plain key, and a unit that the other host's own adjust finds missing
adjusts() {
    run "$1" "sed -i '/^\[scrub/,+1d' $file && printf '[scrub]\nevery = \"$3d\"\n' >> $file &&
        replctl adjust --all | grep '^$2: changed: .scrub'"
    run "$1" "sed -E 's/^units *= *\[/&\"lacking.service\", /' $file > new.toml"
    fails "$1" "the service cannot start on $2" "replctl --config new.toml adjust --all"
    have_the_config "$1" "$2"
}
# refuses_probe FROM: only the active host can try a probe
refuses_probe() {
    fails "$1" "on $active: the new probe would end the calls" \
        "sed 's/^probe *=.*/probe = \"command:false\"/' $file > new.toml && replctl --config new.toml adjust --all --yes"
}
adjusts "$new" "$old" 2
adjusts "$old" "$new" 3
refuses_probe "$old"
refuses_probe "$new"
move_service
refuses_probe "$new"

install_product "$old"
adjusts "$new" "$old" 4
