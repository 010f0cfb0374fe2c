# shellcheck shell=bash disable=SC2154,SC2034
# A new tag, a new image under that tag, and a new setting follow the service. An edit without `up` has no effect.
image "$active" 2 2
sets TAG 2
sets TRUNK new
run "$active" "$compose up -d"
mends "$standby lacks the image localhost/phone:2"
image "$active" 2 3
run "$active" "$compose up -d"
mends "the image localhost/phone:2 is * on $active, but"
sets TAG unpulled
moves
await_note 7000 "version=3 trunk=new"
sets TAG 2
pid=$(pid_of front)
run "$active" "$compose up -d"
[ "$(pid_of front)" = "$pid" ] || die "Compose does not accept the containers as its own"
