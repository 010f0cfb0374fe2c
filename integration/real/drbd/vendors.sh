#!/bin/bash
# Tests "replctl drbd switch" and "switch-back" on the stand-ins for VitalPBX and PortSIP, with the
# metadata of DRBD 8.4 and 9. Pacemaker's tools work on a file here, and its scheduler shows the
# actions that it would run. Then tests "replctl init --from-drbd" on various forms of resource
# files.
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/drbd/stand-ins.sh"
. "$here/drbd/steps.sh"
need_root
need crm pcs cibadmin crm_simulate crm_diff drbdadm drbdmeta nbdfuse xmllint losetup ip
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -mun true 2> /dev/null || skip "no namespaces"
    exec env IN_NAMESPACE=1 unshare -mun "$0"
fi
scratch
hostname pbx-a
ip link set lo up
ip link add eth0 up type veth peer name eth1 && ip address add 10.0.0.1/24 dev eth0 || skip "no veth"
mkdir -p "$T/ocf/resource.d/replicator" /run/crm
cp "$here"/../../tools/pacemaker/ocf/* "$T/ocf/resource.d/replicator/"
mount -t overlay -o "ro,lowerdir=$T/ocf:/usr/lib/ocf" overlay /usr/lib/ocf || skip "no overlay on /usr/lib/ocf"
for dir in /var/lib/drbd /var/lock; do mount -t tmpfs tmpfs $dir || skip "no tmpfs on $dir"; done
[ -e /dev/fuse ] || skip "no /dev/fuse"
new_disk data
ids() { xmllint --xpath '//configuration/resources/*/@id' "$1" | cut -d '"' -f 2 | paste -sd ' '; }

# starts CIB DOMAIN ACTIONS: checks that Pacemaker would run these actions on pbx-a, in this order,
# once that host has a promotion score
starts() {
    local n up=() actions
    for n in "${names[@]}"; do up+=(--node-up "$n$2"); done
    cp "$1" "$T/scored.xml"
    CIB_file=$T/scored.xml crm_attribute --node "pbx-a$2" --name "master-$(xmllint --xpath 'string(//clone/primitive/@id)' "$1")" --update 10000
    CIB_file=$T/scored.xml crm_attribute --node "pbx-a$2" --name drbd-promotion-score-r0 --update 10000
    crm_simulate -x "$T/scored.xml" "${up[@]}" --quorum true --simulate --save-output "$T/running.xml" > "$T/start.log" 2>&1 || die "crm_simulate"
    actions=$(sed -nE 's/.*Resource action: +([^ :]+)(:[0-9]+)? +(start|promote) on (.*)/\1:\3@\4/p' "$T/start.log" | grep -E "^(${3// /|})@pbx-a" | paste -sd ' ')
    [ "$actions" = "${3// /@pbx-a$2 }@pbx-a$2" ] || die "${1#"$T"/} starts like this: $actions"
}

# convert SYSTEM DRBD-VERSION INIT-ARGUMENTS DOMAIN IDS STARTS: switches a stand-in to repld and
# back. Pacemaker's node names end with DOMAIN. IDS are the resources expected after the switch, and
# STARTS the expected start actions, both in order.
convert() {
    local dir=$T/$1 steps=$T/$1.log n disks=() nodes=''
    for n in "${names[@]}"; do disks+=("$loop") nodes+="<node id=\"${#disks[@]}\" uname=\"$n$4\"/>"; done
    fake_drbd "$dir/bin" "$2" "${disks[@]}"
    touch "$dir/bin/pbx-a.primary"
    geometry() { drbdmeta --force - "v0${1%%.*}" "$loop" internal dump-md 2> /dev/null | grep -E '^(max-peers|# .._offset|al-stripe)'; }
    geometry "$2" > "$dir/geometry" || die "the metadata of $1"
    # Imitate a cluster that applies its configuration at once.
    cat > "$dir/bin/crm_resource" << END
#!/bin/sh
! grep -q _not_on_any_host "\$CIB_file" || rm -f '$dir/bin/pbx-a.primary'
END
    cat > "$dir/bin/crm_mon" << 'END'
#!/bin/sh
echo "<status>$(xmllint --xpath //primitive/@id "$CIB_file" | sed 's|.*|<resource &><node/></resource>|')</status>"
END
    chmod 755 "$dir"/bin/crm_*
    empty_cib | sed "s|<nodes/>|<nodes>$nodes</nodes>|" > "$dir/before.xml"
    resources_of "$1" /dev/drbd0 /srv/pbx | CIB_file=$dir/before.xml crm -F configure load update - > "$dir-crm.log" 2>&1 || die "the stand-in for $1"
    # Restore the vendor's order. crm sorts the resources, but VitalPBX's script "role" reads the
    # active host from the first one.
    for n in $(resources_of "$1" - - | awk '$1 == "primitive" && $3 != "ocf:linbit:drbd" || $1 == "clone" { print $2 }'); do
        xmllint --xpath "//resources/*[@id='$n']" "$dir/before.xml"
    done | sed '1i<resources>' | sed '$a</resources>' | CIB_file=$dir/before.xml cibadmin --replace --scope resources --xml-pipe || die "the order of $1"
    if [ "$1" = vitalpbx ]; then
        # Imitate a cluster that was set up years ago, and was once stopped with crm.
        CIB_file=$dir/before.xml crm_resource --resource DrbdData --meta --set-parameter target-role --parameter-value Started --force > /dev/null
        sed -i 's/"Promoted"/"Master"/g; s/validate-with="[^"]*"/validate-with="pacemaker-3.2"/' "$dir/before.xml"
    fi
    cp "$dir/before.xml" "$dir/cib.xml"
    typed() { CIB_file=$dir/cib.xml PATH=$dir/bin:$bin:$PATH bash -ec "$1" >> "$steps" 2>&1 || die "$1"; }
    typed "replctl --config $dir/pbx.toml init --from-drbd r0 $3 --data-dir $dir/data --run-dir $dir/run --journal 16MiB"
    printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n' >> "$dir/pbx.toml"
    typed "$(step "$steps" "On this host, to check") --device $dir/disk"
    cmp "$dir/before.xml" "$dir/cib.xml" || die "the dry run has changed the configuration of $1"
    typed "$(step "$steps" "The switch") --device $dir/disk"
    [[ $2 == 8* ]] || ls "$dir"/bin/pbx-{b,c}.outdated > /dev/null || die "the old copies of $1 can be promoted"
    crm_verify -x "$dir/cib.xml" -V || die "the configuration of $1 is not valid"
    [ "$(ids "$dir/cib.xml")" = "$5" ] || die "$1 has the resources $(ids "$dir/cib.xml")"
    ! grep -E 'linbit|/dev/drbd|drbd-promotion|maintenance' "$dir/cib.xml" || die "$1 still uses DRBD, or is in maintenance mode"
    typed "replctl --config $dir/pbx.toml check | grep pacemaker-setting > $dir-check.log"
    ! grep -v 'fencing is off' "$dir-check.log" || die "check warns of a sound part of $1"
    starts "$dir/cib.xml" "$4" "$6"
    pcs -f "$T/running.xml" status resources > "$dir-status.log" || die "pcs status"

    # Without the geometry, as in a record of 0.6, the default metadata must not cut the volume.
    cp "$dir/data/drbd.json" "$dir/record"
    /usr/bin/python3 -c 'import json, sys
record = json.load(sys.stdin)
del record["geometries"]
record["volume_bytes"]["data"] = (321 << 20) - 8192
print(json.dumps(record))' < "$dir/record" > "$dir/data/drbd.json"
    typed "! $(step "$steps" "Only to go back") 2> $dir-room.log"
    grep -q 'nothing was changed.*would leave room for' "$dir-room.log" || die "the way back of $1 does not check the room first"
    cp "$dir/record" "$dir/data/drbd.json"
    # The connection of the real DRBD makes the other copies current again.
    rm -f "$dir"/bin/*.outdated
    typed "$(step "$steps" "Only to go back")"
    geometry "$2" | diff "$dir/geometry" - || die "the metadata of $1 has another geometry"
    /usr/bin/python3 "$here/cluster-config.py" same "$dir/before.xml" "$dir/cib.xml" && [ "$(ids "$dir/cib.xml")" = "$(ids "$dir/before.xml")" ] ||
        die "the way back does not restore the configuration of $1"
    starts "$dir/cib.xml" "$4" "$(sed -E 's/[^ ]*_nbd0:start //' <<< "$6")"
    drbdmeta --force - "v0${2%%.*}" "$loop" internal --node-id=1 get-gi 2> /dev/null | grep -q '^[0-9A-F]*:0*:0*AA00:0*:1:1:' ||
        die "the disk of $1 is not DRBD's newest"
    drbdmeta --force - "v0${2%%.*}" "$loop" internal apply-al > "$dir-al.log" 2>&1 || die "the activity log of $1"
    drbdmeta --force - "v0${2%%.*}" "$loop" internal wipe-md > /dev/null 2>&1
    say "$1: $5"
}

# The switch starts repld, and only a failure leaves it running.
at_end "for lock in '$T'/*/data/lock; do kill \$(awk -v inode=\":\$(stat -c %i \$lock)\$\" '\$6 ~ inode { print \$5 }' /proc/locks); done"
PEERS=7 CREATE=--al-stripes=2 convert portsip 9.2.0 "" "" "drbd_devpath-clone vip src_pkt_ip datapath_fs pbx drbd_devpath_nbd0" \
    "drbd_devpath:start drbd_devpath:promote drbd_devpath_nbd0:start datapath_fs:start pbx:start"
names=(pbx-a pbx-b)
CREATE=--al-stripes=3 convert vitalpbx 8.4.11 "--repl-witness pbx-w=10.0.0.3" .example.org "ClusterIP DrbdData-clone DrbdFS mysql asterisk DrbdData_nbd0" \
    "DrbdData:start DrbdData:promote DrbdData_nbd0:start DrbdFS:start mysql:start asterisk:start"
[ "$(awk 'NR == 1 { print $5 }' "$T/vitalpbx-status.log")" = pbx-a.example.org ] || die "the first line of the status does not name the active host"

# reads BODY WORDS [ARGUMENT...]: runs init on a resource r0 with this body. The resulting config or
# refusal must contain the words.
shapes=$T/shapes
fake_drbd "$shapes" 9.2.0 "$loop" "$loop"
echo 'common { }' > "$shapes/shared.conf"
reads() {
    echo "global { usage-count no; } resource r0 { device /dev/drbd0; disk $loop; meta-disk internal; $1 }" > "$shapes/drbd.conf"
    rm -f "$shapes/pbx.toml"
    PATH=$shapes:$PATH "$bin/replctl" --config "$shapes/pbx.toml" init --from-drbd r0 --data-dir "$shapes/data" --run-dir "$shapes/run" "${@:3}" > "$T/shape.log" 2>&1
    cat "$T/shape.log" "$shapes/pbx.toml" 2> /dev/null | tr -s ' \n' ' ' | grep -q -- "$2" || die "init does not answer with \"$2\" for: $1"
}
two="on pbx-a { address 10.0.0.1:7789; } on pbx-b { address 10.0.0.2:7789; }"
reads "template-file \"shared.conf\"; $two" '"pbx-b" address = "10.0.0.2:7790"'
reads "floating 10.0.0.1:7789; floating 10.0.0.2:7789;" "floating host.*--node NAME=10.0.0.2"
reads "floating 10.0.0.1:7789; floating 10.0.0.2:7789;" '--node pbx-a=10.0.0.1.*"pbx-b" address = "10.0.0.2:7790"' --node pbx-b=10.0.0.2
reads "net { allow-two-primaries yes; } $two" allow-two-primaries
reads "$two } resource r1 { stacked-on-top-of r0 { device /dev/drbd10; address 10.0.0.50:7790; }
    on far { device /dev/drbd10; disk /dev/sdb; address 10.5.0.1:7790; meta-disk internal; }" "r1 is stacked"
ends="on pbx-a { node-id 0; address 10.9.0.1:7789; } on pbx-b { node-id 1; address 10.9.0.2:7789; }
    connection { host pbx-a address 10.0.0.1:7789; host pbx-b address 10.0.0.2:7789; }"
reads "$ends" '"pbx-b" address = "10.0.0.2:7790"'
mesh="$ends on pbx-c { node-id 2; } connection { host pbx-a address 10.0.0.1:7789; host pbx-c address 10.0.0.3:7789; }
    connection { host pbx-b address 10.4.0.2:7789; host pbx-c address 10.4.0.3:7789; }"
reads "$mesh" "reaches pbx-b at 10.0.0.2 and 10.4.0.2"
reads "$mesh" '"pbx-c" address = "10.0.0.3:7790"' --node pbx-b=10.0.0.2 --node pbx-c=10.0.0.3
mv "$shapes/pbx.toml" "$shapes/other.toml"
reads "$two" '--port 7791.*"pbx-b" address = "10.0.0.2:7791"'
reads "$two" "uses port 7790" --port 7790
say "init reads templates, floating hosts and meshes, and names the cause of each refusal"

for how in --wipe --seed --adopt; do
    sed "s|$shapes/data|$shapes/$how|" "$shapes/other.toml" > "$T/create.toml"
    fake_drbd "$shapes" 9.2.0 "$loop" "$loop"
    drbdmeta --force - v09 "$loop" internal dump-md 2> /dev/null | sed "s/^la-size-sect .*/la-size-sect $((320 << 11));/" > "$T/metadata"
    drbdmeta --force - v09 "$loop" internal restore-md "$T/metadata" > /dev/null 2>&1 || die "restore-md"
    sed -i '/^\[journal\]/,$s/^size.*/size = "16MiB"/' "$T/create.toml"
    "$bin/replctl" --config "$T/create.toml" create $how > "$T/create.log" 2>&1 || die "create $how"
    ! drbdmeta --force - v09 "$loop" internal dstate > /dev/null 2>&1 || die "DRBD still accepts the disk after create $how"
    "$bin/replctl" --config "$T/create.toml" dump > "$T/dump.log" 2>&1 || die "dump reports damage after create $how"
done
say "create leaves no valid metadata of DRBD"
