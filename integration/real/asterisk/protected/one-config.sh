# shellcheck shell=bash disable=SC2154,SC2034
# replctl adjust --all: refusals, a host's own edits, and a host without ssh. The call goes on.
file=/etc/replicator/pbx.toml
are_equal() { on "$active" "cat $file" | run "$standby" "cmp - $file" || exit; }
scrub_every() { run "$1" "sed -i 's/^every = .*/every = \"$2\"/' $file"; }

start_held_call
mark=$(call_mark)
both "cp $file before.toml"
fails "$active" "the new probe would end the calls" "sed 's/^probe *=.*/probe = \"command:false\"/' $file > new.toml && replctl --config new.toml adjust --all --yes"
fails "$standby" "the service cannot start" "sed '/^units/s/\[/[\"tpo\", /' $file > new.toml && replctl --config new.toml adjust --all"
fails "$standby" "would lose its .service" "sed '/^\[service/,\$d' $file > new.toml && replctl --config new.toml adjust --all --yes"
run "$active" "cmp $file before.toml && printf '[scrub]\r\nevery = \"1d\"\r\n' >> $file && replctl adjust --all --dry-run | grep '$standby: would change: .scrub'"
run "$standby" "cmp $file before.toml"
run "$active" "replctl adjust --all"
are_equal

scrub_every "$standby" 2d
fails "$active" '- every = "2d"' "replctl adjust --all"
run "$standby" "echo broken >> $file"
has_verdict "$active" "^pbx is degraded.*would not start again"
run "$active" "replctl adjust --all --yes"
run "$standby" "grep 2d $file.replaced"
are_equal

run "$standby" "systemctl stop ssh"
scrub_every "$active" 3d
fails "$active" "not confirmed on $standby" "replctl adjust --all"
mapfile -t steps < <(sed -n 's/^  \(pbx-.#\)/\1/p' "$T/fails.log" | grep -v '# diff')
has_verdict "$active" "^pbx is degraded.*$standby has missed a change.*on $active: [^:]*replctl adjust --all"
fails "$standby" "on $active first" "replctl adjust --all --yes"
run "$standby" "systemctl start ssh"
for step in "${steps[@]}"; do run "${step%%#*}" "${step#*#}"; done
has_verdict "$active" "^pbx is ok"

run "$active" "replctl --config before.toml adjust --all && cmp $file before.toml"
are_equal
has_no_end "adjust --all"
