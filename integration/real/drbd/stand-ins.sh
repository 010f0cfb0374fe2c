# shellcheck shell=bash disable=SC2154
# Stand-ins for two phone systems that run on DRBD and Pacemaker. They have the ids, order and
# constraints of the vendors' published setups. The services are Dummy resources. Of DRBD, only the
# real drbdadm and drbdmeta run, to parse the config and keep the metadata. Source this file after
# lib.sh.

# resources_of SYSTEM DEVICE DIRECTORY: prints the system's configuration in crmsh syntax
resources_of() {
    case $1 in
        vitalpbx) cat << END ;;
primitive ClusterIP IPaddr2 params ip=192.168.1.100 cidr_netmask=24 op monitor interval=30s
primitive DrbdData ocf:linbit:drbd params drbd_resource=r0 op monitor interval=60s
clone DrbdData-clone DrbdData meta promotable=true promoted-max=1 clone-max=2 notify=true
primitive DrbdFS Filesystem params device=$2 directory=$3 fstype=xfs
primitive mysql ocf:pacemaker:Dummy op monitor interval=30s
primitive asterisk ocf:pacemaker:Dummy op monitor interval=30s
colocation c1 inf: DrbdFS DrbdData-clone:Promoted
colocation c2 inf: DrbdFS ClusterIP
colocation c3 inf: mysql ClusterIP
colocation c4 inf: asterisk ClusterIP
order o1 Mandatory: DrbdData-clone:promote DrbdFS:start
order o2 Mandatory: DrbdData-clone DrbdFS
order o3 Mandatory: DrbdFS mysql
order o4 Mandatory: mysql asterisk
property stonith-enabled=false no-quorum-policy=ignore dc-deadtime=2s
rsc_defaults resource-stickiness=INFINITY
END
        portsip) cat << END ;;
primitive drbd_attr ocf:linbit:drbd-attr
primitive drbd_devpath ocf:linbit:drbd params drbd_resource=r0 op monitor interval=10s
clone drbd_devpath-clone drbd_devpath meta promotable=true promoted-max=1 clone-max=3 notify=true
primitive vip IPaddr2 params ip=192.168.1.100 cidr_netmask=24 op monitor interval=10s
primitive src_pkt_ip IPsrcaddr params ipaddress=192.168.1.100 cidr_netmask=24
primitive datapath_fs Filesystem params device=$2 directory=$3 fstype=xfs
primitive pbx ocf:pacemaker:Dummy
location by_score datapath_fs rule -inf: not_defined drbd-promotion-score-r0
colocation c1 inf: vip drbd_devpath-clone:Promoted
colocation c2 inf: src_pkt_ip vip
colocation c3 inf: datapath_fs drbd_devpath-clone:Promoted
colocation c4 inf: datapath_fs vip
colocation c5 inf: pbx datapath_fs
order o1 Mandatory: drbd_devpath-clone:promote vip:start
order o2 Mandatory: vip src_pkt_ip
order o3 Mandatory: drbd_devpath-clone:promote datapath_fs:start
order o4 Mandatory: datapath_fs pbx
property stonith-enabled=false
rsc_defaults resource-stickiness=100
END
    esac
}

# fake_drbd DIRECTORY VERSION DISK...: writes drbdadm and drbdsetup for a resource r0 that has one
# 320 MiB disk on each of ${names[@]}. The file DIRECTORY/HOST.primary makes a host Primary. Each
# disk gets real metadata, with the options in the variable CREATE and room for PEERS peers.
#
# As the real DRBD 9.3 does, version 9 reports node ids and promotes on a mount. Its Primary marks the
# peers that it disconnects as Outdated, if it has a quorum setting. Only --force promotes those.
fake_drbd() {
    local dir=$1 version=$2 i=0 disk
    shift 2
    mkdir -p "$dir"
    {
        echo 'global { usage-count no; } resource r0 { device /dev/drbd0; meta-disk internal;'
        for disk in "$@"; do
            echo "on ${names[i]} { disk $disk; address 10.0.0.$((i + 1)):7789; $([[ $version == 8* ]] || echo "node-id $i;") }"
            i=$((i + 1))
        done
        [[ $version == 8* ]] || echo "connection-mesh { hosts ${names[*]}; }"
        echo '}'
    } > "$dir/drbd.conf"
    for disk in "$@"; do
        drbdmeta --force - "v0${version%%.*}" "$disk" internal wipe-md &&
            drbdmeta --force - "v0${version%%.*}" "$disk" internal create-md "${PEERS:-$(($# - 1))}" ${CREATE:-} &&
            drbdmeta --force - "v0${version%%.*}" "$disk" internal set-gi --node-id=0 AA00:0:0:0:1:1 || die "DRBD's metadata"
    done > "$dir/metadata.log" 2>&1
    {
        echo '#!/bin/bash'
        declare -p dir version names
        cat << 'END'
own=$dir/$(hostname)
# A running DRBD answers this from the kernel. Here the disk is read, although it may be mounted.
[ "$1" != get-gi ] || [ -e "$own.down" ] || set -- -- --force "$@"
case $1 in
    down) touch "$own.down" && rm -f "$own".{primary,quorum,alone} ;;
    adjust) rm -f "$own".{down,quorum,alone} ;;
    primary)
        [ ! -e "$own.outdated" ] || [ "$2" = --force ] || { echo "State change failed: (-2) Need access to UpToDate data" >&2; exit 17; }
        rm -f "$own.outdated"
        touch "$own.primary"
        ;;
    secondary) rm -f "$own.primary" ;;
    disconnect)
        touch "$own.alone"
        [ -e "$own.primary" ] && [ -e "$own.quorum" ] || exit 0
        for peer in "${names[@]}"; do [ "$dir/$peer" = "$own" ] || touch "$dir/$peer.outdated"; done
        ;;
    *) DRBD_DRIVER_VERSION_OVERRIDE=$version DRBD_DONT_WARN_ON_VERSION_MISMATCH=1 exec /usr/sbin/drbdadm -c "$dir/drbd.conf" "$@" ;;
esac
END
    } > "$dir/drbdadm"
    {
        echo '#!/bin/bash'
        declare -p dir version names
        cat << 'END'
me=$(hostname)
case $1:$version in
    events2:*) [ ! -e "$dir/$me.down" ] || exit 0 ;;
    resource-options:9*) exec touch "$dir/$me.quorum" ;;
    show:9*) exec printf '        auto-promote    \tyes; # default\n' ;;
    *) exit 10 ;;
esac
role() { [ -e "$dir/$1.primary" ] && echo Primary || echo Secondary; }
disk() { [ -e "$dir/$1.outdated" ] && echo Outdated || echo UpToDate; }
echo "exists resource name:r0 role:$(role "$me")"
echo "exists device name:r0 volume:0 minor:0 disk:$(disk "$me") size:$((320 << 10))"
for id in "${!names[@]}"; do
    peer=${names[id]}
    [ "$peer" != "$me" ] || continue
    [[ $version == 8* ]] && name="peer-node-id:0 conn-name:peer" || name="peer-node-id:$id conn-name:$peer"
    link="Connected role:$(role "$peer")" copy="Established peer-disk:$(disk "$peer")"
    [ ! -e "$dir/$peer.down" ] || link="Connecting role:Unknown" copy="Off peer-disk:DUnknown"
    [ ! -e "$dir/$me.alone" ] || link="StandAlone role:Unknown" copy="Off peer-disk:DUnknown"
    echo "exists connection name:r0 $name connection:$link"
    echo "exists peer-device name:r0 $name volume:0 replication:$copy"
done
END
    } > "$dir/drbdsetup"
    chmod 755 "$dir"/drbd{adm,setup}
}

# new_disk NAME: creates a loop device for fake_drbd, and sets $loop to it
new_disk() {
    truncate -s 321M "$T/$1.disk"
    # shellcheck disable=SC2034 # for the script that sources this
    loop=$(losetup -f --show "$T/$1.disk") || skip "no loop devices"
    at_end "free_loop '$T/$1.disk'"
}
