# shellcheck shell=bash disable=SC2154,SC2034
# protect has added a spare path. Without the replication cable, the tools use it, and the call goes on.
file=/etc/replicator/pbx.toml
first=10.0.0.${number_of[$standby]} spare=192.0.2.1${number_of[$standby]}
both "grep -Fx 'spare_addresses = [\"192.0.2.11:7789\"]' $file && grep -Fx 'spare_addresses = [\"192.0.2.12:7789\"]' $file"
run "$active" "replctl check > checked; grep -F '($first:7789): answers' checked && grep -F '($spare:7789): answers' checked"
start_held_call
mark=$(call_mark)

cut_cable "$standby" replication
# repld reports the lost path within seconds, so check may already repeat that.
run "$active" "cp $file before.toml; replctl check > checked; ! grep ^FAIL checked | grep -v '^FAIL  status .*\[path-lost]' &&
    grep -F '($spare:7789): answers' checked &&
    tr -s '\n ' ' ' < checked | grep -E '\($first:7789\)[^[]*only another of its addresses'"
# known_hosts has only the first address.
run "$active" "printf '[scrub]\nevery = \"1d\"\n' >> $file && replctl adjust --all"
run "$standby" "grep -Fx '[scrub]' $file"
run "$active" "ss -Htn '( sport = 7789 or dport = 7789 )' > sockets && grep -F $spare: sockets && ! grep -F $address: sockets"
mend_cable "$standby" replication
run "$active" "replctl --config before.toml adjust --all"
settle_site
has_no_end "the cut cable"
