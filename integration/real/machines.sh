# shellcheck shell=bash disable=SC2154,SC2034
# Machines: hosts of namespaces.sh that boot their own systemd, in seconds. Source this file after
# lib.sh. All state is in files below $T.
#
# A power cut loses the cache of a mounted volume, but not that of the machine's own disk. The
# machines have no udev and no /dev/nbd*, so volumes are attached with nbdfuse.
. "$here/namespaces.sh"
. "$here/machine-kernel.sh"

# make_machines ROOT NAME...: creates the network, and the machines, which are still off. Each has
# an overlay on the Debian in ROOT.
make_machines() {
    local root=$1 n
    shift
    need setpriv losetup pgrep
    [ -c /dev/fuse ] && [ -c /dev/loop-control ] || skip "no /dev/fuse or no loop devices"
    ln -s "$root" "$T/debian"
    make_switch
    at_end "T=$T remove_machines"
    for n in "$@"; do add_machine "$n"; done
}
add_machine() {
    mkdir -p "$T/$1"/{changes/etc,work,root,disk}
    echo "$1" > "$T/$1/changes/etc/hostname"
    echo "127.0.0.1 localhost $1" > "$T/$1/changes/etc/hosts"
    : > "$T/$1/changes/etc/resolv.conf"
    tr -d - < /proc/sys/kernel/random/uuid > "$T/$1/changes/etc/machine-id"
}

remove_machines() {
    local n
    for n in "${!number_of[@]}"; do power_off "$n"; done
}

# A command of `on` runs in /root, with pipefail.
host_kind=machine
on_machine() {
    if has_own_kernel "$1"; then on_guest "$@"; return; fi
    (in_group "$1/init.scope" nsenter -t "$(< "$T/$1/init")" -m -u -i -n -p -C -- "${clean_env[@]}" bash -o pipefail -c "cd; $2")
}

# put NAME DIRECTORY FILE...: copies files to a machine that is on
put() {
    if has_own_kernel "$1"; then put_on_guest "$@"; else install -D -t "/proc/$(< "$T/$1/init")/root$2" "${@:3}"; fi ||
        die "cannot copy to $1"
}

# journal NAME [OPTION...]: prints the machine's journal, even if the machine is off
journal() { journalctl -q --no-pager -o short-precise -D "$T/$1/changes/var/log/journal" "${@:2}"; }

has_systemd() { has_own_kernel "$1" || pgrep -x -P "$(< "$T/$1/parent")" systemd > "$T/$1/init"; }
has_booted() { [[ $(on "$1" "systemctl is-system-running" 2> /dev/null) =~ running|degraded ]]; }
# power_on NAME...: boots the machines, and waits until systemd has started all enabled units
power_on() {
    local n
    for n in "$@"; do
        if has_own_kernel "$n"; then
            mkdir "$T/cgroup/$n" || die "$n is already on"
            (boot_guest "$n" >> "$T/$n-boot.log" 2>&1 < /dev/null &)
        else
            start_host "$n" unshare --pid --cgroup --fork "$here/machine-boot.sh" "$T" "$n"
        fi
    done
    for n in "$@"; do
        wait_for 10 "$n starts systemd" has_systemd "$n"
        wait_for 60 "$n boots" has_booted "$n"
    done
}

# power_off NAME: cuts the power, and sets $cut_at to that time
power_off() {
    local loop sequence
    has_power "$1" || return 0
    end_host "$1" || return
    ! has_own_kernel "$1" || return 0
    # Other tests reuse the name of a loop device, but never its sequence number.
    while read -r loop sequence; do
        [ "$(cat "/sys/block/$loop/diskseq")" != "$sequence" ] || losetup -d "/dev/$loop"
    done < "$T/$1/changes/loops"
}

# reboot_machine NAME: shuts the machine down cleanly, and boots it again
reboot_machine() {
    on "$1" "systemctl reboot --no-block" || :
    wait_for 60 "$1 shuts down" is_empty "$1"
    power_off "$1"
    power_on "$1"
}

# Logs each change of an address on any machine. One netlink socket receives them all, so the log
# has their true order.
watch_addresses() {
    : > "$T/addresses"
    (outside ip -oneline -tshort monitor address all-nsid > "$T/addresses" 2> "$T/addresses.log" < /dev/null &)
    wait_for 10 "the watcher of addresses listens" watcher_is_current
}
watcher_is_current() {
    local before
    before=$(grep -c ' 127.0.0.2/' "$T/addresses")
    outside ip address replace 127.0.0.2/32 dev lo && sleep 0.1
    [ "$(grep -c ' 127.0.0.2/' "$T/addresses")" -gt "${before:-0}" ]
}

# address_history ADDRESS: prints a line for each change: its time, and the machines that have the
# address afterwards. An interface's index is 10 times its machine's number, plus its cable.
address_history() {
    awk -v address=" $1/" 'index($0, address) && match($0, /[0-9]+: /) {
        has[substr($0, RSTART, 1)] = !/Deleted/
        now = (has[1] ? " pbx-a" : "") (has[2] ? " pbx-b" : "") (has[3] ? " pbx-c" : "")
        if (now != before) print substr($1, 2, 26) now
        before = now
    }' "$T/addresses"
}

# offer_package PACKAGE NAME...: puts Debian's newest version, and the dependencies that the machines'
# root lacks, into /root/PACKAGE on those machines. The files are kept beside the root.
offer_package() {
    local root cache n
    root=$(readlink "$T/debian")
    cache=$root.packages/$1
    local apt=(apt-get -qq -o Dir::Etc::sourcelist="$root/etc/apt/sources.list" -o Dir::Etc::sourceparts=-
        -o Dir::State::lists="$root.packages/lists" -o Dir::State::status="$root/var/lib/dpkg/status" -o Dir::Cache="$cache"
        -o Debug::NoLocking=1 -o APT::Sandbox::User=root)
    (
        flock 9
        [ ! "$cache/complete" -nt "$root/complete" ] || exit 0
        rm -rf "$cache" && mkdir -p {"$root.packages/lists","$cache/archives"}/partial && "${apt[@]}" update &&
            "${apt[@]}" install -y --download-only --reinstall --no-install-recommends "$1" && touch "$cache/complete"
    ) 9> "$root.packages.lock" > "$T/apt.log" 2>&1 || skip "cannot fetch $1: $(tail -n 1 "$T/apt.log")"
    for n in "${@:2}"; do (cd "$cache/archives" && tar -c ./*.deb) | run "$n" "mkdir -p $1 && tar -xC $1" || exit; done
}

# set_up_ssh NAME...: lets root on each of these machines log in on the others, at 10.0.0.N. It
# installs Debian's OpenSSH with keys that are made for this site. A second call does no harm.
set_up_ssh() {
    local n
    for n in "$@"; do
        ! on "$n" "test -e .ssh/id_ed25519" || continue
        offer_package openssh-server "$n"
        # The package would spend seconds on an RSA key.
        run "$n" "mkdir -p /etc/ssh/sshd_config.d && touch /etc/ssh/ssh_host_rsa_key &&
            echo HostKey /etc/ssh/ssh_host_ed25519_key > /etc/ssh/sshd_config.d/key.conf &&
            DEBIAN_FRONTEND=noninteractive dpkg -i openssh-server/*.deb > /dev/null && systemctl start ssh &&
            ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519" < /dev/null
    done
    for n in "$@"; do on "$n" "cat .ssh/id_ed25519.pub"; done > "$T/authorized_keys"
    for n in "$@"; do echo "10.0.0.${number_of[$n]} $(on "$n" "cat /etc/ssh/ssh_host_ed25519_key.pub")"; done > "$T/known_hosts"
    for n in "$@"; do tar -cC "$T" authorized_keys known_hosts | run "$n" "tar -xC .ssh" || exit; done
}

# cut_paths NAME: separates a protected machine from the other hosts, but not from the phones or the
# witness. It cuts the replication cable, and drops the machine's packets on the spare path.
cut_paths() { spare_path_rules add "$1" && cut_cable "$1" replication; }
mend_paths() { spare_path_rules del "$1" && mend_cable "$1" replication; }
spare_path_rules() {
    run "$2" "for port in sport dport; do ip rule $1 to 192.0.2.0/24 ipproto 6 \$port 7789 blackhole || exit; done"
}
