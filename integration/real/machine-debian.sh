# shellcheck shell=bash disable=SC2154,SC2034
# Chooses the Debian of the test hosts, and makes its roots. Source this file after lib.sh.
#
#   DEBIAN=12    bookworm; the default
#   DEBIAN=13    trixie; the default on a machine whose C library is newer than Debian 12's, because
#                programs that are built there do not start on Debian 12
#   DEBIAN=sid   unstable; never a default, because it changes without a commit

default_debian() {
    if { getconf GNU_LIBC_VERSION; echo glibc 2.36; } | sort -CV; then echo 12; else echo 13; fi
}
debian_release=${DEBIAN:-$(default_debian)}
# The first suite is the system. A script can add others, for packages that the first one lacks.
case $debian_release in
    12) debian_suites=(bookworm) ;;
    13) debian_suites=(trixie) ;;
    sid) debian_suites=(sid) ;;
    *) die "DEBIAN must be 12, 13 or sid" ;;
esac

# make_debian DIRECTORY MMDEBSTRAP-OPTION...: makes a root of $debian_suites, from this machine's mirror.
# $debian_timeout limits that to so many seconds.
make_debian() {
    local mirror suite sources=() expires=true
    mirror=$(debian_mirror) || return
    for suite in "${debian_suites[@]}"; do sources+=("deb $mirror $suite main"); done
    # The index of sid expires after a week. Follow this machine's apt, whose mirror may be older.
    eval "$(apt-config shell expires Acquire::Check-Valid-Until/b)"
    ${debian_timeout:+timeout $debian_timeout} unshare --mount mmdebstrap --mode=root --dpkgopt=force-unsafe-io \
        --aptopt="Acquire::Check-Valid-Until $expires" "${@:2}" "${debian_suites[0]}" "$1" "${sources[@]}"
}

# share_mirror_with ROOT: lets that system reach the mirror in the same way as this one
share_mirror_with() {
    cp -L --parents --remove-destination /etc/{hosts,resolv.conf,ssl/certs/ca-certificates.crt} "$1"
    apt-config dump | grep -i '^Acquire::https\?::proxy' > "$1/etc/apt/apt.conf.d/proxy"
}

# need_libc_of ROOT: skips the script if repld needs a newer C library than that root has
need_libc_of() {
    local loader=("$1/usr/lib/$HOSTTYPE-linux-gnu"/ld-linux*) missing
    missing=$("${loader[0]}" --library-path "${loader[0]%/*}" --list "$bin/repld" 2>&1 | grep -m 1 ': version .* not found' | grep -o 'GLIBC_[0-9A-Z_.]*')
    [ -z "$missing" ] || skip "repld needs $missing, which ${debian_suites[0]} lacks; set DEBIAN to a newer release"
}
