#!/bin/bash
# Tests the resource agents and the fence agent without a running Pacemaker:
#
# - their metadata, against the schemas of OCF, pcs and the fence agents
# - their actions, with ocf-tester and ocft on a real repld cluster
# - the configurations of replctl pacemaker and of the manual, with crm_verify
. "$(dirname "$0")/../lib.sh"
need_root
# A private mount namespace lets the test overlay its agents on the installed ones.
[ -n "${AGENTS_NAMESPACE:-}" ] || AGENTS_NAMESPACE=1 exec unshare --mount -- "$0" "$@"
. "$here/cluster-page.sh"
need ocf-tester ocft xmllint nbdfuse losetup fusermount3 crm crm_resource crm_verify pcs
[ -e /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs ] || skip "no resource agents (package resource-agents)"
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch
# ocf-tester also runs the agents as nobody, who may have no access to the checkout.
agents=$T/agents
cp -r "$here/../../tools/pacemaker/ocf" "$agents" || die "cannot copy the agents"
dtd=/usr/share/resource-agents/ra-api-1.dtd
ocf_rng=/usr/share/pcs/data/ocf-1.1.rng
fence_rng=/usr/share/cluster/relaxng/metadata.rng

for agent in volume nbd source; do
    # The meta-data action must work with an empty environment and a minimal PATH.
    env -i PATH=/bin:/usr/bin "$agents/$agent" meta-data > "$T/$agent.xml" || die "$agent has no metadata"
    xmllint --noout "$T/$agent.xml" || die "the metadata of $agent"
    [ ! -e $dtd ] || xmllint --noout --path "$(dirname $dtd)" --valid "$T/$agent.xml" || die "the metadata of $agent are not valid"
    xmllint --noout --nonet --relaxng $ocf_rng "$T/$agent.xml" 2> "$T/rng.log" || die "the metadata of $agent are not those of OCF 1.1"
    name=$(xmllint --xpath 'string(/resource-agent/@name)' "$T/$agent.xml")
    [ "$name" = "$agent" ] || die "$agent calls itself $name"
    env OCF_ROOT=/usr/lib/ocf "$agents/$agent" no-such-action > /dev/null 2>&1
done
ln -s "$(realpath "$bin/repl-fence")" "$T/fence_repl"
echo action=metadata | "$T/fence_repl" > "$T/fence.xml" || die "fence_repl has no metadata"
xmllint --noout --relaxng $fence_rng "$T/fence.xml" || die "the metadata of fence_repl"

# Install the agents where Pacemaker looks for them.
mkdir -p "$T/usr/sbin" "$T/usr/lib/ocf/resource.d/replicator" "$T/ocft"
cp "$agents"/* "$T/usr/lib/ocf/resource.d/replicator/"
cp "$bin"/repl{ctl,-fence} "$T/usr/sbin/"
ln -s repl-fence "$T/usr/sbin/fence_repl"
# A newer pcs runs an agent when it creates a resource, and the real awseip would then contact the
# instance metadata address. The stand-in has its description, which is read as text.
mkdir "$T/usr/lib/ocf/resource.d/heartbeat"
awseip=/usr/lib/ocf/resource.d/heartbeat/awseip
sed -n '/^<?xml/,/^<\/resource-agent>/{s/${[^}]*}//g;p}' $awseip > "$T/awseip.xml"
xmllint --noout "$T/awseip.xml" || die "$awseip has no description"
printf '#!/bin/sh\n[ "$1" != meta-data ] || cat %q\n' "$T/awseip.xml" | install /dev/stdin "$T$awseip" || die "no stand-in for awseip"
for over in usr/sbin usr/lib/ocf; do
    mount -t overlay -o "ro,lowerdir=$T/$over:/$over" overlay /$over || skip "no overlay on /$over"
done

export PATH=$bin:$PATH
cluster 64MiB data=64MiB
promote pbx-a
ctl pbx-a demote || die "demote"

# ocf-tester calls the agents as Pacemaker would on one host. Remove their state files at the end,
# so that a later run starts clean.
at_end "rm -rf /run/resource-agents/replicator-*-repl-test*"
say "ocf-tester asks ocf:replicator:volume"
ocf-tester -n repl-test -o config="$config" -o node=pbx-a -o replctl="$(realpath "$bin/replctl")" "$agents/volume" > "$T/volume.log" 2>&1 || die "ocf-tester on volume"
say "and ocf:replicator:nbd"
promote pbx-a
ocf-tester -n repl-test-nbd -o volume=data -o socket="$(socket pbx-a)" -o device="$T/disk" "$agents/nbd" > "$T/nbd.log" 2>&1 || die "ocf-tester on nbd"
# Loop devices and nbdfuse can take a moment to disappear after a stop.
no_loop() { ! losetup -a | grep -q "$1"; }
no_server() { ! pgrep -f "nbdfuse.*$(socket "$1")" > /dev/null; }
wait_for 20 "the loop device is gone" no_loop "$T"

# Kill the server under the device. The agent must still stop it, and then report it as not running.
nbd_agent() {
    local code=0
    env OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=repl-test-nbd OCF_RESKEY_volume=data OCF_RESKEY_socket="$(socket pbx-a)" \
        OCF_RESKEY_device="$T/disk" "$agents/nbd" "$1" >> "$T/nbd.log" 2>&1 || code=$?
    [ $code = "$2" ] || die "$1 of nbd: exit $code, not $2"
}
nbd_agent start 0
nbd_agent monitor 0
dd if="$T/disk" of=/dev/null bs=4096 count=1 iflag=direct status=none || die "the device can not be read"
kill9 pbx-a
nbd_agent stop 0
nbd_agent monitor 7
nbd_agent stop 0
say "the same by hand"
by_hand() {
    local code=0
    ctl "$1" "${@:3}" > "$T/by-hand" 2>&1 || code=$?
    [ $code = "$2" ] || die "${*:3}: exit $code, not $2: $(cat "$T/by-hand")"
}
by_hand pbx-b 1 attach --timeout 0 data "$T/disk"
grep -q "can \?not be promoted\|is not Primary" "$T/by-hand" || grep -q nbdfuse "$T/by-hand" || die "no reason: $(cat "$T/by-hand")"
[ ! -e "$T/disk" ] || die "a device without a server"
promote pbx-b
by_hand pbx-b 2 attach nonsense "$T/disk"
by_hand pbx-b 2 attach --client kernel data "$T/disk"
touch "$T/file"
by_hand pbx-b 1 attach data "$T/file"
by_hand pbx-b 1 attach --check data "$T/disk"
at_end "ctl pbx-b detach --force $T/disk"
by_hand pbx-b 0 attach data "$T/disk"
by_hand pbx-b 0 attach data "$T/disk"
by_hand pbx-b 0 attach --check data "$T/disk"
[ "$(blockdev --getsize64 "$T/disk")" = $((64 << 20)) ] || die "the device has another size"
mkfs.ext4 -q "$T/disk" && mkdir "$T/files" && mount "$T/disk" "$T/files" || die "no file system on it"
at_end "umount -l $T/files"
echo text > "$T/files/text"
by_hand pbx-b 1 detach --timeout 0 "$T/disk"
grep -q "in use by the file system at $T/files" "$T/by-hand" || die "no reason: $(cat "$T/by-hand")"
umount "$T/files"
by_hand pbx-b 0 detach "$T/disk"
by_hand pbx-b 0 detach "$T/disk"
[ ! -e "$T/disk" ] || die "the link is left"
wait_for 20 "the loop device is gone" no_loop "replicator-attached.*${T##*-}.*volume"
by_hand pbx-b 0 attach data "$T/disk"
# files ACTION CODE: runs an action of the Filesystem agent, and checks its exit code
files() {
    local code=0
    env OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=repl-test-files OCF_RESKEY_device="$T/disk" OCF_RESKEY_directory="$T/files" OCF_RESKEY_fstype=ext4 \
        /usr/lib/ocf/resource.d/heartbeat/Filesystem "$1" > "$T/files.log" 2>&1 || code=$?
    [ $code = "$2" ] || die "$1 of the file system: exit $code, not $2"
}
files start 0
[ "$(cat "$T/files/text")" = text ] || die "the file is not there"
say "whoever still uses it when it is taken away by force gets errors, and nobody waits for that"
by_hand pbx-b 0 detach --force --timeout 2 "$T/disk"
[ -b "$T/disk" ] || die "what is mounted has lost its name"
wait_for 20 "nbdfuse is gone" no_server pbx-b
dd if="$T/files/text" of=/dev/null iflag=direct bs=4096 status=none 2> /dev/null && die "a file can be read without its disk"
# The stop must find and unmount the dead mount. Otherwise the next start of the file system fails
# with an error that bars it from every node.
files stop 0
! mountpoint -q "$T/files" || die "stopped, and still mounted"
wait_for 20 "the loop device is gone" no_loop "replicator-attached.*${T##*-}.*volume"
by_hand pbx-b 0 attach data "$T/disk"
files start 0
files stop 0
by_hand pbx-b 0 detach "$T/disk"
by_hand pbx-b 0 attach data "$T/disk"
# Open the device exclusively, as swap or RAID does.
coproc ALONE { /usr/bin/python3 -c 'import os, sys; os.open(sys.argv[1], os.O_RDONLY | os.O_EXCL); print("open", flush=True); input()' "$T/disk"; }
# Bash unsets this variable when the process ends.
alone=$ALONE_PID
read -r <&"${ALONE[0]}" || die "it can not be opened"
by_hand pbx-b 1 detach --timeout 0 "$T/disk"
grep -q "in use by .*swap" "$T/by-hand" || die "no reason: $(cat "$T/by-hand")"
echo >&"${ALONE[1]}"
wait "$alone"
kill9 pbx-b
by_hand pbx-b 1 attach --timeout 0 data "$T/disk"
grep -q "so reads fail" "$T/by-hand" || die "no reason: $(cat "$T/by-hand")"
by_hand pbx-b 0 detach "$T/disk"
# Check only this test's records, because other tests may have attached devices too.
find /run/replicator-attached -name "*${T##*-}*" 2> /dev/null | grep -q . && die "something is left of it"
for n in pbx-a pbx-b; do
    start $n
    wait_for 30 "$n answers" answers $n
done

# validate AGENT CODE OPTION...: validates the parameters with crm_resource, and checks its exit
# code
validate() {
    local agent=$1 want=$2 code=0 option options=()
    shift 2
    for option in "$@"; do options+=(--option "$option"); done
    crm_resource --validate --class ocf --provider replicator --agent "$agent" "${options[@]}" > "$T/validate.log" 2>&1 || code=$?
    [ $code = "$want" ] || die "crm_resource --validate of $agent with $*: exit $code, not $want"
}
say "what is still mounted when the device is stopped does not keep the file system from being started again"
promote pbx-a
for taken_away in no yes; do
    nbd_agent start 0
    files start 0
    # systemd runs this command after repld was killed.
    [ $taken_away = no ] || by_hand pbx-a 0 detach --force "$T/disk"
    nbd_agent stop 0
    ! mountpoint -q "$T/files" || die "the device is stopped, and its file system still mounted"
done
nbd_agent start 0
files start 0
files stop 0
nbd_agent stop 0
wait_for 20 "pbx-a is demoted" ctl pbx-a demote

say "crm_resource asks for the parameters"
replctl=replctl=$(realpath "$bin/replctl")
validate volume 0 config="$config" node=pbx-a "$replctl"
validate volume 2 config="$config" node=nobody "$replctl"
validate volume 5 config=/nonexistent/pbx.toml "$replctl"
validate nbd 0 volume=data socket="$(socket pbx-a)" device="$T/disk"
validate nbd 6 volume=data client=carrier-pigeon
validate source 0 ip=192.168.1.100
validate source 6 ip=fd00::100

say "ocft asks both, state by state"
mkdir -p /var/lib/resource-agents
at_end "umount /var/lib/resource-agents; rmdir /var/lib/resource-agents"
mount -t tmpfs tmpfs /var/lib/resource-agents || die "a place for ocft"
echo 'nonsense = 1' > "$T/wrong.toml"
for agent in volume nbd; do
    [ $agent = volume ] || promote pbx-a
    sed "s|@PLACE@|$T|; s|@CONFIG@|$config|; s|@NODE@|pbx-a|; s|@REPLCTL@|$(realpath "$bin/replctl")|; s|@SOCKET@|$(socket pbx-a)|" \
        "$here/pacemaker/ocft/$agent" > "$T/ocft/$agent"
    ocft make -d "$T/ocft" $agent > "$T/ocft.log" 2>&1 || die "ocft does not understand the cases of $agent"
    ocft test -v $agent > "$T/ocft.log" 2>&1 || die "ocft on $agent"
    [ "$(grep -c '^Starting ' "$T/ocft.log")" = "$(grep -c '^CASE "' "$here/pacemaker/ocft/$agent")" ] || die "ocft did not ask all of $agent"
    ! grep -q FAILED "$T/ocft.log" || die "ocft on $agent"
done

say "a host resets itself when it was fenced as Primary, and not otherwise"
mkdir "$T/fake"
printf '#!/bin/sh\n[ "$3" != ocf ] || exec echo "socket $FAKE_EVENTS.run/admin.sock"\ncat "$FAKE_EVENTS"\nexec sleep 60\n' > "$T/fake/replctl"
chmod 755 "$T/fake/replctl"
event() { printf '{"time":"-","kind":"%s","what":"%s","name":"pbx","changes":{%s}}\n' "$1" "$2" "$3"; }
# resets WHICH SECONDS: whether the events in $T/events.WHICH reset the host within that time
resets() {
    local watcher
    FAKE_EVENTS=$T/events.$1 PATH=$T/fake:$PATH timeout "$2" "$here/../../tools/fence/reset-when-fenced" none touch "$T/reset.$1" 2> /dev/null &
    watcher=$!
    while [ ! -e "$T/reset.$1" ] && kill -0 $watcher 2> /dev/null; do sleep 0.05; done
    kill $watcher 2> /dev/null
    wait $watcher 2> /dev/null
    [ -e "$T/reset.$1" ]
}
{ event exists resource '"fenced":false,"role":"Primary"'; event change resource '"epoch":4,"fenced":true,"role":"Secondary"'; } > "$T/events.cut"
{ event exists resource '"fenced":false,"role":"Secondary"'; event change resource '"role":"Primary"'; event change resource '"fenced":true'; } > "$T/events.frozen"
{ event exists resource '"fenced":true,"role":"Secondary"'; event change resource '"fenced":true'; } > "$T/events.booted"
{ event exists resource '"fenced":false,"role":"Primary"'; event change peer '"fenced":true'; } > "$T/events.peer"
{ event exists resource '"fenced":false,"role":"Primary"'; event change resource '"role":"Secondary"'; event change resource '"fenced":true'; } > "$T/events.demoted"
# During "replctl restart" the service still runs, so the events of a demoted node must cause a
# reset.
cp "$T/events.demoted" "$T/events.restarting"
mkdir "$T/events.restarting.run"
echo '{"reserved":true}' > "$T/events.restarting.run/restart"
for which in cut frozen restarting; do resets $which 20 || die "a host that was $which does not reset itself"; done
for which in booted peer demoted; do ! resets $which 3 || die "a host resets itself: $which"; done

say "the printed configuration and the manual's additions are valid, and equal in crmsh and pcs"
config() { /usr/bin/python3 "$here/cluster-config.py" "$@" > "$T/page.log" 2>&1; }
mkdir -p /run/crm "$T/pcs"
# load CIB: adds the crmsh configuration on stdin, and verifies the result
load() {
    cat > "$T/page.crm"
    CIB_file=$1 crm -F configure load update "$T/page.crm" > "$T/page.log" 2>&1 || die "crm refuses the text for $1"
    # Ignore errors about systemd resources: crm queries systemd, which may not run here.
    ! grep -i error "$T/page.log" | grep -v "systemd:\|warning:" || die "$1 has errors"
    # Nodes that have never joined would get a warning.
    sed "/<node /d" "$1" | crm_verify --xml-pipe -VV > "$T/page.log" 2>&1 && config sound "$1" || die "$1 is not valid"
    for id in $(sed -n 's/^primitive \([^ ]*\).*/\1/p' "$T/page.crm"); do
        [ "$(xmllint --xpath "count(//primitive[@id='$id'])" "$1")" = 1 ] || die "$1 lacks $id"
    done
}
# load_printed RESOURCE OPTION...: prints the configuration for $T/crm.xml and for $T/pcs/new.xml, and
# loads each with its shell. The two must stay equal.
load_printed() {
    local print=(replctl --config "$T/$1-hosts.toml" --node pbx-a pacemaker --client kernel "${@:2}")
    sed -E "s|^run_dir.*|run_dir = \"/run/replicator/$1\"|; s|^resource.*|resource = \"$1\"|; s|127.0.0.1:([0-9]*)([0-9])|10.0.0.1\2:7789|" \
        "$config" > "$T/$1-hosts.toml"
    CIB_file=$T/crm.xml "${print[@]}" --shell crm > "$T/printed.crm" 2> "$T/said.log" || die "replctl pacemaker"
    load "$T/crm.xml" < "$T/printed.crm"
    # Leave out the commands that read or push the CIB, because no cluster is running.
    (cd "$T/pcs" && CIB_file=new.xml "${print[@]}" --shell pcs | grep '^pcs -f\|^ ' | sh -e) > "$T/page.log" 2>&1 || die "the script for pcs"
    config same "$T/crm.xml" "$T/pcs/new.xml" || die "the configuration is another one in pcs's words"
}
# new_cluster NODE...: gives both shells a cluster with the crmsh configuration on stdin
new_cluster() {
    local nodes='' n
    for ((n = 1; n <= $#; n++)); do nodes+="<node id=\"$n\" uname=\"${!n}\"/>"; done
    empty_cib | sed "s|<nodes/>|<nodes>$nodes</nodes>|" > "$T/crm.xml"
    CIB_file=$T/crm.xml crm -F configure load update - > "$T/page.log" 2>&1 && cp "$T/crm.xml" "$T/pcs/new.xml" || die "no cluster"
}
# The nodes have a domain, and there is a further one.
new_cluster {pbx-a,pbx-b,pbx-c,mail}.lan <<< "property cluster-name=pbx"
load_printed pbx --mount data=/srv/pbx --address 192.168.1.100/24 --address fd00::100/64
expect_output "no device can fence mail.lan" "property no-quorum-policy from unset to freeze" "default requires from unset to fencing"

say "the configurations of two disks only add to a cluster that has other resources"
# orders FIRST THEN: whether the scheduler has that order, in a cluster whose nodes have just started
orders() {
    crm_simulate -Q -x "$T/crm.xml" -R -q 1 -u pbx-a -u pbx-b -u pbx-c -D "$T/graph.dot" > "$T/page.log" 2>&1 || die "crm_simulate"
    grep -qE "^\"$1.* -> \"$2" "$T/graph.dot"
}
new_cluster pbx-a pbx-b pbx-c << END
primitive fence stonith:fence_scsi params devices=/dev/sdx meta provides=unfencing
primitive files ocf:pacemaker:Dummy
location files_here files 0: pbx-a
property stonith-timeout=240s no-quorum-policy=stop symmetric-cluster=false
rsc_defaults mine: resource-stickiness=50
END
cp "$T/crm.xml" "$T/before.xml"
load_printed pbx --mount data=/srv/pbx --address 192.168.1.100/24
expect_output "restarts the resources that require unfencing.*: files$" "level 1 of pbx-c from unset to fence,fence_2$"
load_printed rec --mount data=/srv/rec --address 192.168.1.101/24
expect_output "source already sets the source address" "fencing levels lack the new device"
for part in crm_config rsc_defaults "primitive[@id='fence']" "primitive[@id='files']"; do
    [ "$(xmllint --xpath "//$part" "$T/before.xml")" = "$(xmllint --xpath "//$part" "$T/crm.xml")" ] || die "the load has changed $part"
done
orders "stonith 'on'" files_start || die "the admin's resource no longer waits for unfencing"
orders repl_rec:._monitor_0 ms_repl_rec_start || die "the second disk does not start"
! orders "stonith 'on'" "(repl|disk)" || die "a change of a fence device would restart the service"

say "the default joins the admin's own defaults"
new_cluster pbx-a pbx-b pbx-c <<< $'primitive mail ocf:pacemaker:Dummy\nproperty stonith-enabled=false\nrsc_defaults mine: failure-timeout=1h'
load_printed pbx --mount data=/srv/pbx
expect_output "property stonith-enabled from false to true"
[ "$(xmllint --xpath "count(//rsc_defaults/*[@id='mine']/nvpair)" "$T/crm.xml")" = 2 ] || die "the default is in another set"

empty_cib > "$T/guide.xml"
load "$T/guide.xml" < <(block crm)
for name in postgresql topology; do
    reference_block crm $name > "$T/more.crm"
    load "$T/guide.xml" < "$T/more.crm"
done
empty_cib | tee "$T/awseip-crm.xml" > "$T/pcs/new.xml"
load "$T/awseip-crm.xml" < <(reference_block crm awseip && echo 'property stonith-enabled=false')
(cd "$T/pcs" && reference_block pcs awseip | sh -e && pcs -f new.xml property set stonith-enabled=false) > "$T/page.log" 2>&1 &&
    config same "$T/awseip-crm.xml" "$T/pcs/new.xml" || die "the Elastic IP is another one in pcs's words"
# The cluster test must have every fault that the manual lists.
section=$(sed -n '/^## Faults and their effects/,/^## /p' "$here/../../docs/reference/pacemaker.md")
faults=$(sed -n 's/.*cluster.sh --only "\(.*\)"$/\1/p' <<< "$section" | grep .) || die "docs/reference/pacemaker.md lists no faults"
[ "$(wc -w <<< "$faults")" = "$(grep -c '^| [A-Z]' <<< "$section")" ] || die "docs/reference/pacemaker.md has another number of faults than of tests"
for fault in $faults; do
    grep -q "^fault_${fault//-/_}()" "$here/cluster-faults.sh" || die "docs/reference/pacemaker.md names a test $fault that does not exist"
done
say "agents done"
