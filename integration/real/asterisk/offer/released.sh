# shellcheck shell=bash disable=SC2154,SC2034
# A standby with 0.4.0 is not compared, and a drill through it does not count as passed.
spoils_site
RELEASED=1ebca25f . "$here/release/released-build.sh"
build_released
bin=$released/ci install_product "$standby"
run "$standby" "systemctl restart repld@pbx replicator-failover@pbx"
has_verdict "$active" "^pbx is ok.*ports and trunks[a-z ]* of $standby are not compared"
drill_says 0 "the drill is incomplete" "the older version on $standby does not test"
find_roles
