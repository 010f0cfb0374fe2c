# shellcheck shell=bash disable=SC2154,SC2034
# A refused directory leaves the standby running. An interrupted run is continued from the other host.
run "$active" "cp $file before.toml && sed '/^directories = \[/a \"/opt/own prompts\",' $file > new.toml"
run "$standby" "touch '/opt/own prompts'"
fails "$active" "nothing was changed: on $standby: .* is not a directory" "replctl --config new.toml adjust --all --yes"
run "$standby" "rm '/opt/own prompts'"
# Only protect finds an owner that the standby lacks.
run "$active" "useradd -r speaker && install -d -o speaker '/opt/own prompts' && echo hello > '/opt/own prompts/one'"
fails "$active" "ends its calls" "replctl --config new.toml adjust --all"
fails "$active" "to continue" "replctl --config new.toml adjust --all --yes"
run "$active" "cmp $file before.toml && cp new.toml $file && chown root '/opt/own prompts' && userdel speaker"
run "$standby" "systemctl is-active replicator-failover@pbx && ! grep prompts $file"
interrupt_at "stop auto-failover"
interrupt_at "$standby: changed"
run "$standby" "replctl adjust --all"
have_the_config "$active" "$standby"
find_roles
move_service
run "$active" "grep hello '/opt/own prompts/one'"
