# shellcheck shell=bash disable=SC2154,SC2034
# During a call: a lost path is an alert, the first one is taken again, and adjust removes and adds
# a path, even the one in use. It keeps the only path that works.
start_load
lose_both_ways replication
has_verdict "$standby" "pbx is degraded: $active serves.* the cluster survives the loss of any one node.*path-lost"
uses phones || die "the dead path is in use"
run "$active" "replctl can-stop"
fails "$active" "only at 192.0.2.1" "sed '/^spare_addresses/d' $file > new.toml && replctl --config new.toml adjust --all --yes"
repair
await_first_path
has_verdict "$active" "^pbx is ok"

# The connection is on the spare path until the first one is stable again.
lose_both_ways replication
await_writes 10
repair
uses phones || die "the connection has returned at once"
run "$active" "sed -i '/^spare_addresses/d' $file && replctl adjust --all --yes"
has_no_spare() { [ -z "$(on pbx-b "ss -Htna '( sport = :7789 and src 192.0.2.12 )' | grep -E 'LISTEN|ESTAB'")" ]; }
wait_for 10 "the spare address is closed" has_no_spare
add_spares
await_first_path

# ssh knows only the first address, which becomes the spare one.
run "$active" "cp $file before.toml && sed -E '/^address/s/10.0.0./192.0.2.1/; /^spare_addresses/s/192.0.2.1/10.0.0./' $file > new.toml"
run "$active" "replctl --config new.toml adjust --all --yes && replctl --config before.toml adjust --all --yes"
await_first_path
has_no_harm "a change of the paths"
