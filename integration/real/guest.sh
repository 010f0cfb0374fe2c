# shellcheck shell=bash disable=SC2154
# Boots a User-mode Linux guest. Source this file after lib.sh. The default kernel is Debian's 6.1,
# the oldest supported one. LINUX chooses another: see guest-kernel.sh.
#
# The guest's root is the host's /, read-only, and its init is one of our scripts. Host and guest
# share the directory $share. The guest runs in its own PID namespace, so it cannot signal a host
# process, and killing the namespace's first process removes all of it. On a reset the kernel
# restarts itself, with the disks unchanged.

. "$here/guest-kernel.sh"

need_guest() {
    need linux.uml unshare pgrep cc
    ls /usr/lib/uml/modules/*/kernel/drivers/block/nbd.ko > /dev/null 2>&1 || skip "no nbd.ko for User-mode Linux"
    unshare --pid --fork --mount-proc true 2> /dev/null || skip "no PID namespaces"
    # User-mode Linux traces its processes. Request 0 is PTRACE_TRACEME.
    /usr/bin/python3 -Sc 'import ctypes, sys; sys.exit(ctypes.CDLL(None).ptrace(0, 0, 0, 0))' || skip "ptrace is forbidden here"
}

# boot NAME MEMORY INIT ARGUMENT...: starts the guest, which logs to $T/guest.log.
# The guest is pinned to one host processor, PROCESSOR or a random one. Each system call in the
# guest switches between two host processes, which is slow across processors.
boot() {
    local name=$1 memory=$2 init=$3 allowed
    read -ra allowed < <(/usr/bin/python3 -Sc 'import os; print(*sorted(os.sched_getaffinity(0)))')
    local on=(taskset -c "${PROCESSOR:-${allowed[RANDOM % ${#allowed[@]}]}}")
    shift 3
    choose_kernel
    share=$T/share
    mkdir -p "$share"
    cp "$here"/{guest-words,words,config}.sh "$share/"
    : >> "$share/progress"
    cc -O2 -Wall -Wextra -Werror -shared -fPIC -o "$T/guest-registers.so" "$here/guest-registers.c" || die "cc"
    # This kernel may crash while it reboots. The loop then restarts it, if the guest announced the
    # reset with a file reset-N in its Nth boot. The guest's memory is a file in TMPDIR, so TMPDIR
    # is unset to put it in /dev/shm.
    # shellcheck disable=SC2016
    SHARE=$share MODULES=$uml_modules unshare --pid --fork --kill-child --mount-proc bash -c '
        ulimit -c 0
        mount --bind "$MODULES" /usr/lib/uml/modules || exit
        until "$@"; do
            cd "$SHARE" && [ -e boots ] && [ -e "reset-$(wc -l < boots)" ] || exit
            while kill -KILL -- -1; do sleep 0.1; done # leftover threads hold the disks
        done' guest "${on[@]}" env -u TMPDIR LD_PRELOAD="$T/guest-registers.so" "$uml" "mem=$memory" "umid=$name" "uml_dir=$T/uml" root=/dev/root rootfstype=hostfs rootflags=/ ro \
        quiet panic=-1 con=null con0=null,fd:1 ssl=null random.trust_cpu=on "init=$init" "SHARE=$share" "$@" \
        < /dev/null > "$T/guest.log" 2>&1 &
    guest=$!
    at_end "kill -KILL $guest"
    # This kernel sometimes loses its one-shot timer and idles forever, so send it extra SIGALRMs.
    # Send them only once it has a handler, or they would kill it. A kernel that crashes during a
    # reboot may loop in its SIGSEGV handler, so kill it.
    (
        crashes=0 raised='' kernel=
        # Leave the early boot undisturbed, unless the timer was lost there.
        end=$((SECONDS + 30))
        until [ -e "$share/up" ] || [ "$SECONDS" -ge "$end" ]; do sleep 0.2; done
        while guest_runs; do
            # A search of all processes twice a second would take a quarter of the guest's time.
            grep -qsa "uml_dir=$T/uml" "/proc/${kernel:-0}/cmdline" || kernel=$(pgrep -P "$(pgrep -P "$guest" -o)" -o 2> /dev/null)
            # The kernel starts its own session, whose autogroup ignores our priority unless it is
            # set there too.
            [ "$raised" = "$kernel" ] || { nice > "/proc/$kernel/autogroup" && raised=$kernel; } 2> /dev/null
            before=$crashes crashes=$(grep -c 'SIGSEGV in SIGSEGV handler' "$T/guest.log")
            [ "$crashes" = "$before" ] || kill -KILL "$kernel" 2> /dev/null
            caught=$(sed -n 's/^SigCgt:\t*//p' "/proc/$kernel/status" 2> /dev/null)
            (((0x${caught:-0} >> 13) & 1)) && kill -ALRM "$kernel" 2> /dev/null
            sleep 0.5
        done
    ) &
    at_end "kill $!"
}

# share_hosts GUEST: prepares $share for a guest of three hosts with systemd, with the script GUEST
# as its init. The share gets the built programs, the units, the guides' code blocks, and a sed
# script that shrinks the config. The hosts' disks are created in $T.
share_hosts() {
    local root=$here/../.. n
    share=$T/share
    mkdir -p "$share/source/target/release" "$share"/source/tools/{packaging,fence}
    cp "$bin/repld" "$bin/replctl" "$bin/repl-fence" "$share/source/target/release/"
    cp -r "$root/tools/packaging/systemd" "$share/source/tools/packaging/"
    cp "$root/tools/fence/reset-when-fenced" "$share/source/tools/fence/"
    cp "$1" "$share/guest"
    cp "$here/guest-systemd.sh" "$share/"

    blocks setup "Three hosts, step by step" install
    blocks move "Move the service by hand" clients
    blocks import "Copy an existing disk in" clients
    # The guests refer to the four setup blocks by number alone.
    for n in 1 2 3 4; do mv "$share/block-setup-$n" "$share/block-$n" || die "install.md has no setup block $n"; done

    # The guests use the guide's config, with sizes that fit here.
    cat > "$share/resize" << 'END'
s/"32GiB"/"160MiB"/
s/"1GiB"/"64MiB"/
$a\
\
[policy]\
memory = "64MiB"\
disk_timeout_ms = 30000
END
    for n in "${names[@]}"; do
        truncate -s 48G "$T/$n.disk"
        mkfs.ext4 -q -F "$T/$n.disk" || die "mkfs.ext4"
    done
}

# share_nodes: prepares $share and the disk $T/disk for a guest that sources guest-nodes.sh
share_nodes() {
    mkdir -p "$T/share"
    cp "$bin/repld" "$bin/replctl" "$here/kernel/mount-writer.py" "$T/share/"
    truncate -s 8G "$T/disk"
    mkfs.ext4 -q -F -T largefile "$T/disk" || die "mkfs.ext4"
}

# blocks NAME TITLE PAGE: writes the code blocks of a guide's section to $share/block-NAME-1, -2 and
# so on
blocks() {
    awk -v to="$share/block-$1-" -v title="## $2" '
        /^## / { on = $0 == title }
        on && /^```/ { if (open) { open = 0; close(file) } else { open = 1; n += 1; file = to n } next }
        on && open { print > file }
    ' "$here/../../docs/guides/$3.md"
    [ -s "$share/block-$1-1" ] || die "docs/guides/$3.md has no commands under \"$2\""
}

# share_package [KIND...]: builds the Debian packages into $share/source, and copies this machine's
# dpkg status for the hosts. The file lists of the installed packages stay empty, because a guest
# reads them slowly and does not need them.
# shellcheck disable=SC2120
share_package() {
    local name
    mkdir -p "$share/dpkg/"{info,updates,triggers}
    cp /var/lib/dpkg/status "$share/dpkg/"
    dpkg-query -W -f '${db:Status-Abbrev}${binary:Package}\n' | while read -r _ name; do : > "$share/dpkg/info/$name.list"; done
    # Compression would take half of the build time.
    DPKG_DEB_COMPRESSOR_TYPE=none CARGO_TARGET_DIR=$T REPLICATOR_PROGRAMS=$bin "$here/../../tools/packaging/package.sh" deb "$@" > "$T/package.log" 2>&1 || die "tools/packaging/package.sh"
    mv "$T"/packages/replicator_*.deb "$share/source/"
    [ $# = 0 ] || mv "$T"/packages/repl-witness_*.deb "$share/source/"
}

# boot_hosts NAME: starts a guest that share_hosts has prepared
boot_hosts() {
    # The flag "c" opens a disk without a lock. The kernel's own lock can outlive its reset.
    boot "$1" 2G "$share/guest" "ubdac=$T/pbx-a.disk" "ubdbc=$T/pbx-b.disk" "ubdcc=$T/pbx-c.disk" \
        selinux=0 systemd.show_status=false
}

need_systemd() {
    [ -x /lib/systemd/systemd ] || skip "no systemd"
    [ -e /lib/systemd/systemd-udevd ] || skip "no udev"
}

guest_runs() { [ -d "/proc/$guest" ]; }

# guest_failed REASON: fails the test. The full logs are kept, because a hang may be hard to repeat.
guest_failed() {
    local kept
    kept=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/test-logs/$(basename "$0" .sh)-${T##*-}")
    cp "$share"/*.log "$T" 2> /dev/null
    mkdir -p "$kept" && cp "$T"/*.log "$share/progress" "$kept"
    die "in the guest, after \"$(tail -n 1 "$share/progress")\": $1 (the logs are in $kept)"
}

# let_guest_halt: gives a guest that has failed, or is overdue, a minute to save its logs
let_guest_halt() {
    local end=$((SECONDS + 60))
    touch "$share/overdue"
    while guest_runs && [ "$SECONDS" -lt "$end" ]; do sleep 0.2; done
}

# guest_overdue REASON: fails the test after a time limit, and adds the guest's own diagnosis
guest_overdue() {
    let_guest_halt
    guest_failed "$1$(sed 's/^/; /' "$share/failed" 2> /dev/null)"
}

# phase NAME: waits until the guest has created the file $share/NAME
phase() {
    local end=$((SECONDS + 900))
    until [ -e "$share/$1" ]; do
        guest_runs || guest_failed "it ended before $1"
        [ ! -e "$share/failed" ] || guest_failed "$(cat "$share/failed")"
        [ "$SECONDS" -lt "$end" ] || guest_overdue "$1: not within 900 s"
        sleep 0.05
    done
}

# until_halted SECONDS: prints the guest's progress until it halts, and fails unless it has passed
until_halted() {
    local end=$((SECONDS + $1)) shown=0 lines
    while guest_runs; do
        lines=$(wc -l < "$share/progress")
        while [ "$shown" -lt "$lines" ]; do
            shown=$((shown + 1))
            say "$(sed -n "${shown}p" "$share/progress")"
        done
        [ "$SECONDS" -lt "$end" ] || guest_overdue "not within $1 s"
        [ ! -e "$share/failed" ] || { let_guest_halt; break; }
        sleep 0.5
    done
    [ ! -e "$share/failed" ] || guest_failed "$(cat "$share/failed")"
    [ -e "$share/passed" ] || guest_failed "it ended"
}
