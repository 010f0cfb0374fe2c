# shellcheck shell=bash disable=SC2154,SC2034
# Chooses the kernel of a guest. Sourced by guest.sh.
#
#   LINUX=6.1      the installed user-mode-linux of Debian 12; the default
#   LINUX=6.12     the one of Debian 13
#   LINUX=newest   the one of Debian unstable
#
# The last two come from this machine's Debian mirror, and are unpacked in target/kernels, not
# installed. They need a newer C library than Debian 12 has, so that is unpacked with them.

# unpack_kernel SUITE DIRECTORY PACKAGE...
unpack_kernel() {
    local suite=$1 to=$2 work=$T/kernel-packages mirror package
    mirror=$(debian_mirror) || return
    mkdir -p "$work/lists/partial" "$work/root" "${to%/*}"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" > "$work/sources"
    local apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources" -o Dir::Etc::SourceParts=-
        -o "Dir::State::Lists=$work/lists" -o Dir::State::status=/dev/null -o "Dir::Cache=$work"
        -o Acquire::Languages=none -o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false
        -o APT::Sandbox::User=root)
    "${apt[@]}" update --error-on=any && (cd "$work" && "${apt[@]}" download "${@:3}") || return
    for package in "$work"/*.deb; do dpkg-deb -x "$package" "$work/root" || return; done
    rm -rf "$to"
    mv "$work/root" "$to" && touch "$to/complete"
    rm -r "$work"
}

# fetch_kernel SUITE NAME PACKAGE...: sets $kernel_root to a directory with the unpacked packages
fetch_kernel() {
    need apt-get dpkg-deb flock
    kernel_root=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/kernels/$2")
    mkdir -p "${kernel_root%/*}"
    # Several scripts may start at once. A kernel is fetched again when it is a week old.
    (
        flock 9
        [ -n "$(find "$kernel_root/complete" -mtime -7 2> /dev/null)" ] || unpack_kernel "$1" "$kernel_root" "${@:3}"
    ) 9> "$kernel_root.lock" > "$T/kernel-packages.log" 2>&1 ||
        skip "cannot fetch a kernel of Debian $1: $(tail -n 1 "$T/kernel-packages.log")"
}

# Sets $uml to the kernel's program, and $uml_modules to the directory of its modules.
choose_kernel() {
    local suite kernel_root libraries
    case ${LINUX:=6.1} in
        6.1)
            # Only Debian 12 installs this version.
            uml=linux.uml uml_modules=/usr/lib/uml/modules suite=bookworm
            ! compgen -G "$uml_modules/6.1.*" > /dev/null || return 0
            ;;
        6.12) suite=trixie ;;
        newest) suite=unstable ;;
        *) die "LINUX must be 6.1, 6.12 or newest" ;;
    esac
    need patchelf
    fetch_kernel $suite $suite user-mode-linux libc6
    uml=$T/linux.uml uml_modules=$kernel_root/usr/lib/uml/modules libraries=$kernel_root/usr/lib/x86_64-linux-gnu
    # Debian 12's packages have their libraries outside /usr.
    [ -e "$libraries/libc.so.6" ] || libraries=$kernel_root/lib/x86_64-linux-gnu
    patchelf --set-interpreter "$libraries/ld-linux-x86-64.so.2" --set-rpath "$libraries" \
        --output "$uml" "$kernel_root/usr/bin/linux.uml" || die "patchelf"
    chmod 755 "$uml"
}
