# shellcheck shell=bash disable=SC2154
# Lets a host of machines.sh run as a User-mode Linux guest, on the same switch as the others. It
# then has the kernel's NBD client, and its own memory. watch_addresses does not see
# it. Sourced by machines.sh.

has_own_kernel() { [ -d "$T/$1/share" ]; }

# give_own_kernel NAME: for a host that is still off
give_own_kernel() {
    local cable
    (. "$here/guest.sh" && need_guest && choose_kernel) || exit
    mkdir -p "$T/$1/share/jobs"
    truncate -s 8G "$T/$1/root.disk" && mkfs.ext4 -q "$T/$1/root.disk" || die "mkfs.ext4"
    for cable in 0 1; do
        outside ip tuntap add "$1-$cable" mode tap && outside ip link set "$1-$cable" master "br$cable" up || skip "no tap devices"
    done
}

# boot_guest NAME: replaces this subshell with the guest.
boot_guest() {
    [ ! -e "$T/$1/emulated" ] || boot_emulator "$1"
    ln -sf "$1/guest.log" "$T/$1-kernel.log"
    # One processor runs the whole host, so it needs priority to meet its time-outs.
    in_group "$1" nsenter -t "$(< "$T/switch")" -n nice -n -10 bash -c '. "$0/lib.sh"; . "$0/guest.sh"; T=$1; boot "${@:2}"; wait' \
        "$here" "$T/$1" a 1G "$here/machine-guest.sh" "ubda=$T/$1/root.disk" "NUMBER=${number_of[$1]}" selinux=0 \
        "vec0:transport=tap,ifname=$1-0,depth=128,gro=1" "vec1:transport=tap,ifname=$1-1,depth=128,gro=1"
}

# on_guest NAME COMMAND: like `on`, but reads the whole input first
on_guest() {
    local job
    job=$(mktemp -d -p "$T/$1/share")
    echo "$2" > "$job/command"
    cat > "$job/input"
    : > "$T/$1/share/jobs/${job##*/}"
    wait_for 60 "$1 finishes $2" test -s "$job/code"
    cat "$job/output"
    cat "$job/errors" >&2
    return "$(< "$job/code")"
}

# put_on_guest NAME DIRECTORY FILE...
put_on_guest() {
    local files
    files=$(mktemp -d -p "$T/$1/share")
    install -t "$files" "${@:3}" && on_guest "$1" "mkdir -p $2 && cp -p --remove-destination /share/${files##*/}/* $2" < /dev/null
}
