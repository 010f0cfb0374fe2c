# shellcheck shell=bash disable=SC2154,SC2034
# Earlier versions wrote one unit for each container. Such hosts are compared, until one command changes the form.
moves
both "sed -i -z -E 's/\ncarry = \[[^]]*\]//; s/compose@pbx/docker@store\", \"replicator-docker@front/' $file && replctl adjust"
run "$active" "replctl service stop --confirm pbx && replctl service start"
find_roles
image "$active" 5 5
sets TAG 5
run "$active" "$compose up -d"
mends "the container front has another image on $standby"
sets TRUNK single
run "$active" "$compose up -d"
warns "the container front has other settings on $standby"
pid=$(pid_of front)
run "$active" "replctl files carry --yes && grep replicator-compose@pbx $file"
serves "$active"
[ "$(pid_of front)" = "$pid" ] || die "the change has restarted the server"
moves
await_note 7000 "version=5 trunk=single"
