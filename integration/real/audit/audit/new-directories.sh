# shellcheck shell=bash disable=SC2154,SC2034
# A closed recording and new prompts are found, and protect adds their directories.
run "$active" "mkdir /data/calls && echo \$\$ > /sys/fs/cgroup/system.slice/freepbx.service/cgroup.procs &&
    { setsid sleep infinity 3> /data/calls/1.wav > /dev/null 2>&1 & echo \$! > recorder; }"
finds "$active" "writes to /data/calls/1.wav"
run "$active" "kill \$(< recorder) && mkdir $sounds && echo hello > $sounds/welcome.gsm"
finds "$active" "has written to /data/calls/1.wav"
finds "$active" "keeps data in $sounds"
run "$active" "sed -i '/^directories/a \"/data/calls\", \"$sounds\",' $file"
refused "$active" "systemctl stop replicator-failover@pbx" "replctl protect --yes"
run "$standby" "systemctl stop replicator-failover@pbx"
for n in "$active" "$standby"; do run "$n" "replctl protect --yes"; done
serves "$active"
is_killed_after_cut "$active" "$standby"
run "$standby" "ls /data/calls/1.wav $sounds/welcome.gsm"
