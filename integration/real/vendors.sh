#!/bin/bash
# The pcs and crm lines of "replctl init --from-drbd", on the stand-ins for VitalPBX and PortSIP. Pacemaker's tools work on a file here, and its
# scheduler shows what it would start. pair.sh runs the lines on a live cluster.
. "$(dirname "$0")/lib.sh"
. "$here/cluster-page.sh"
. "$here/stand-ins.sh"
. "$here/steps.sh"
need_root
need crm pcs cibadmin crm_simulate crm_diff drbdadm xmllint losetup ip
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -mun true 2> /dev/null || skip "no namespaces"
    exec env IN_NAMESPACE=1 unshare -mun "$0"
fi
scratch
hostname pbx-a
ip link set lo up
ip link add eth0 up type veth peer name eth1 && ip address add 10.0.0.1/24 dev eth0 || skip "no veth"
mkdir -p "$T/ocf/resource.d/replicator" /run/crm
cp "$here"/../../tools/ocf/* "$T/ocf/resource.d/replicator/"
mount -t overlay -o "ro,lowerdir=$T/ocf:/usr/lib/ocf" overlay /usr/lib/ocf || skip "no overlay on /usr/lib/ocf"
new_disk data
ids() { xmllint --xpath '//configuration/resources/*/@id' "$1" | cut -d '"' -f 2 | paste -sd ' '; }

# convert SYSTEM DRBD-VERSION INIT-ARGUMENTS IDS STARTS: IDS are the resources afterwards, in their order. STARTS are actions in the order of a start.
convert() {
    local dir=$T/$1 steps=$T/$1.log tool n disks=() nodes='' up=() actions
    for n in "${names[@]}"; do disks+=("$loop") nodes+="<node id=\"${#disks[@]}\" uname=\"$n\"/>" up+=(--node-up "$n"); done
    fake_drbd "$dir/bin" "$2" "${disks[@]}"
    touch "$dir/bin/pbx-a.primary"
    empty_cib | sed "s|<nodes/>|<nodes>$nodes</nodes>|" > "$dir/before.xml"
    resources_of "$1" /dev/drbd0 /srv/pbx | CIB_file=$dir/before.xml crm -F configure load update - > "$dir-crm.log" 2>&1 || die "the stand-in for $1"
    # crm sorts the resources, and VitalPBX's script "role" takes the active host from the first one.
    for n in $(resources_of "$1" - - | awk '$1 == "primitive" && $3 != "ocf:linbit:drbd" || $1 == "clone" { print $2 }'); do
        xmllint --xpath "//resources/*[@id='$n']" "$dir/before.xml"
    done | sed '1i<resources>' | sed '$a</resources>' | CIB_file=$dir/before.xml cibadmin --replace --scope resources --xml-pipe || die "the order of $1"
    # shellcheck disable=SC2086
    CIB_file=$dir/before.xml PATH=$dir/bin:$PATH "$bin/replctl" --config "$dir/pbx.toml" init --from-drbd r0 $3 \
        --data-dir "$dir/data" --run-dir "$dir/run" > "$steps" 2>&1 || die "init for $1"
    for tool in "Then change the copy, either with pcs" "Or with crm"; do
        {
            echo "cibadmin() { CIB_file=\${CIB_file:-$dir/before.xml} command cibadmin \"\$@\"; }"
            step "$steps" "On this host, to copy Pacemaker's"
            step "$steps" "$tool"
        } | bash -ex > "$dir-tool.log" 2>&1 || die "the lines for $1: $tool"
        cp "$dir/before.xml" "$dir/${tool##* }.xml"
        (cd "$dir/data" && export CIB_file=$dir/${tool##* }.xml && eval "$(step "$steps" "The switch" | sed -n '/^crm_diff/s/ &&$//p')") || die "the patch for $1"
        crm_verify -x "$dir/${tool##* }.xml" -V || die "the configuration of $1 is not valid: $tool"
        [ "$(ids "$dir/${tool##* }.xml")" = "$4" ] || die "$1 has the resources $(ids "$dir/${tool##* }.xml"): $tool"
        ! grep -E 'linbit|/dev/drbd|drbd-promotion' "$dir/${tool##* }.xml" || die "$1 still uses DRBD: $tool"
    done
    /usr/bin/python3 "$here/cluster-config.py" same "$dir/crm.xml" "$dir/pcs.xml" || die "pcs and crm differ for $1"

    # The agent would give the adopting host a promotion score.
    CIB_file=$dir/pcs.xml crm_attribute --node pbx-a --name "master-$(xmllint --xpath 'string(//clone/primitive/@id)' "$dir/pcs.xml")" --update 10000
    crm_simulate -x "$dir/pcs.xml" "${up[@]}" --quorum true --simulate --save-output "$dir/running.xml" > "$dir-start.log" 2>&1 || die "crm_simulate"
    actions=$(sed -nE 's/.*Resource action: +([^ :]+)(:[0-9]+)? +(start|promote) on (.*)/\1:\3@\4/p' "$dir-start.log" | grep -E "^(${5// /|})@" | paste -sd ' ')
    [ "$actions" = "${5// /@pbx-a }@pbx-a" ] || die "$1 starts like this: $actions"

    cp "$dir/crm.xml" "$dir/back.xml"
    (cd "$dir/data" && export CIB_file=$dir/back.xml && eval "$(step "$steps" "Only to go back" | sed -n '/^crm_diff/s/ &&$//p')") || die "the way back for $1"
    /usr/bin/python3 "$here/cluster-config.py" same "$dir/before.xml" "$dir/back.xml" && [ "$(ids "$dir/back.xml")" = "$(ids "$dir/before.xml")" ] ||
        die "the way back does not restore the configuration of $1"
    (cd "$dir/data" && export CIB_file=$dir/crm.xml && eval "$(grep '^cibadmin --replace' "$here/../../docs/guides/from-drbd.md")") &&
        /usr/bin/python3 "$here/cluster-config.py" same "$dir/before.xml" "$dir/crm.xml" || die "the guide's line for a lost host does not restore $1"
    say "$1: $4"
}

convert portsip 9.2.0 "" "drbd_devpath-clone vip src_pkt_ip datapath_fs pbx drbd_devpath_nbd0" \
    "drbd_devpath:start drbd_devpath:promote drbd_devpath_nbd0:start datapath_fs:start pbx:start"
names=(pbx-a pbx-b)
convert vitalpbx 8.4.11 "--repl-witness pbx-w=10.0.0.3" "ClusterIP DrbdData-clone DrbdFS mysql asterisk DrbdData_nbd0" \
    "DrbdData:start DrbdData:promote DrbdData_nbd0:start DrbdFS:start mysql:start asterisk:start"
pcs -f "$T/vitalpbx/running.xml" status resources > "$T/status.log" || die "pcs status"
[ "$(awk 'NR == 1 { print $5 }' "$T/status.log")" = pbx-a ] || die "the first line of the status does not name the active host"
