#!/bin/bash
# Tests the hiding of stores with the real disks of QEMU: SCSI, SATA, virtio and NVMe, each with and
# without a serial number of its own. Each store has a neighbour of the same kind, which fstab needs.
# The two swap their slots at a reboot. The host must then boot, and hide only stores.
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/machine-emulator.sh"
need_root
scratch
exec < /dev/null
fetch_debian
make_machines "$debian" pbx-a
give_emulator pbx-a

kinds=({scsi,sata,virtio,nvme}-{named,nameless})
# The guest finds each disk by its size in MiB.
declare -A mib_of=()
for kind in "${kinds[@]}"; do
    for disk in "$kind" "$kind-b"; do
        mib_of[$disk]=$((16 + ${#mib_of[@]}))
        truncate -s "${mib_of[$disk]}M" "$T/$disk.disk"
        mkfs.ext4 -q -L "$disk" "$T/$disk.disk" 2> /dev/null || die "mkfs.ext4"
    done
    # On a busy machine, the emulator needs more than systemd's 90 s to examine so many disks.
    echo "UUID=$(blkid -p -o value -s UUID "$T/$kind-b.disk") /srv/$kind ext4 X-mount.mkdir,x-systemd.device-timeout=200" >> "$T/fstab"
done

# plug SUFFIX SUFFIX: puts the disks with those suffixes into the first and the second slot of each kind
plug() {
    local kind disk device slot=0 port=0 namespace=0 id
    emulator_options=(-device virtio-scsi-pci -device "nvme,id=shared,serial=controller")
    for kind in "${kinds[@]}"; do
        for disk in "$kind$1" "$kind$2"; do
            # Proxmox names its drives like this.
            id=drive-${kind%-*}$((slot++))
            case $kind in
                scsi-*) device=scsi-hd ;;
                sata-*) device=ide-hd,bus=ide.$((port++)) ;;
                virtio-*) device=virtio-blk-pci ;;
                nvme-named) device=nvme ;;
                nvme-nameless) device=nvme-ns,bus=shared,nsid=$((++namespace)) ;;
            esac
            [[ $kind == *-nameless ]] || device+=,serial=$disk
            emulator_options+=(-drive "file=$T/$disk.disk,format=raw,if=none,id=$id" -device "$device,drive=$id")
        done
    done
}
list_disks() { on pbx-a "udevadm settle && lsblk -bdnrp -o SIZE,NAME,FSTYPE" > "$T/disks.log" || die "lsblk"; }
# field DISK COLUMN: prints a column of the last list
field() { awk -v bytes=$((${mib_of[$1]} << 20)) -v column="$2" '$1 == bytes { print $column }' "$T/disks.log"; }
hides_only_named_stores() {
    local disk type
    list_disks
    for disk in "${!mib_of[@]}"; do
        if [[ $disk == *-named ]]; then type=replicator_store; else type=ext4; fi
        [ "$(field "$disk" 3)" = $type ] || die "$disk has the type '$(field "$disk" 3)', not $type"
    done
}

plug '' -b
power_on pbx-a
install_programs pbx-a
run pbx-a "cat >> /etc/fstab && systemctl daemon-reload" < "$T/fstab"
list_disks
{
    names=(pbx-a pbx-b)
    print_config 16MiB
    printf '[tls]\ninsecure = true\n[policy]\nmemory = "64MiB"\n'
    for kind in "${kinds[@]}"; do
        volume_lines "$kind" "${mib_of[$kind]}MiB"
        echo "store = \"$(field "$kind" 2)\""
    done
} > "$T/pbx.toml"
put pbx-a /etc/replicator "$T/pbx.toml"
# Each refusal names one disk. With the printed line, the cluster gets the stores that an earlier
# version would have accepted.
refused=()
until try pbx-a "replctl create --adopt"; do
    line=$(sed -nE 's/.*no lasting name.* add the line (.*) to (\/[^ ,]*), and run (.*)/echo \x27\1\x27 >> \2 \&\& \3/p' "$T/said.log")
    [ -n "$line" ] && [ ${#refused[@]} -lt ${#kinds[@]} ] || die "create fails: $(cat "$T/said.log")"
    refused+=("$(grep -oE 'REPLICATOR_DISK}="[a-z]+-name[a-z]+' <<< "$line" | cut -d '"' -f 2)")
    run pbx-a "$line"
done
run pbx-a "rm $(grep -oE '/etc/udev/rules.d/[^ ]*' <<< "$line") && udevadm control --reload && udevadm trigger --settle -s block"

plug -b ''
reboot_emulator pbx-a
for kind in "${kinds[@]}"; do echo "mountpoint /srv/$kind"; done | run pbx-a "sh -e"
hides_only_named_stores
say "after the swap the host boots, and only the stores with a name of their own are hidden"

for kind in "${kinds[@]}"; do
    refusals=$(printf '%s\n' "${refused[@]}" | grep -cx "$kind")
    [[ $kind:$refusals == @(*-named:0|*-nameless:1) ]] || die "create has refused $kind $refusals times"
done
try pbx-a "replctl check" || :
for kind in "${kinds[@]}"; do
    [[ $kind == *-nameless ]] || expect_text "$(field "$kind" 2), the store of volume $kind, is hidden"
done
[ "$(grep -c 'is hidden from udev' "$T/said.log")" = 4 ] || die "check takes another disk for a hidden store"
say "create refuses the stores that would stay visible, and check names those that are hidden"

# Version 0.6.0 named a store by its slot, which the neighbour has now.
serial=$(on pbx-a "udevadm info -q property --property ID_SERIAL --value $(field scsi-nameless-b 2)")
rules=/etc/udev/rules.d/63-replicator-stores-pbx.rules
run pbx-a "sed -i '/^# A partition inside/e cat /dev/fd/3' $rules 3<&0 && udevadm control --reload && udevadm trigger --settle -s block" << END
# {"volume":"scsi-nameless","disk":{"ENV{DEVTYPE}":"disk","ENV{ID_SERIAL}":"$serial"},"kept_links":[]}
ENV{DEVTYPE}=="disk", ENV{ID_SERIAL}=="$serial", GOTO="replicator_store"
END
list_disks
[ "$(field scsi-nameless-b 3)" = replicator_store ] || die "the old rule does not hide the neighbour"
try pbx-a "replctl check" || :
run pbx-a "$(sed -nE 's/.*can hide another disk.*: run (.*) .update-step.*/\1/p' "$T/said.log")"
hides_only_named_stores
say "the update step removes a rule that names a slot, also while repld is stopped"
