# shellcheck shell=bash
# Finds and installs missing Debian packages. Sourced by tools/packaging/package.sh and integration/test.sh.

# missing_packages NEED:PACKAGE...: prints each package whose program or absolute path is missing.
# A path can be a pattern.
missing_packages() {
    local pair
    for pair in "$@"; do
        case $pair in
            /*) compgen -G "${pair%%:*}" > /dev/null ;;
            *) command -v "${pair%%:*}" > /dev/null ;;
        esac || echo "${pair#*:}"
    done | sort -u
}

may_install() { [ "$(id -u)" = 0 ] && [ -z "${NO_INSTALL:-}" ] && command -v apt-get > /dev/null; }

enabled_links() { find /etc/systemd/system /etc/systemd/user /etc/rc?.d -type l 2> /dev/null | sort; }

# disable_new_links LINKS: disables the services that an earlier enabled_links did not print
disable_new_links() {
    local link
    comm -13 <(echo "$1") <(enabled_links) | while read -r link; do
        case $link in
            /etc/systemd/*) rm -f "$link" ;;
            /etc/rc?.d/S*) mv "$link" "${link%/S*}/K01${link##*/S[0-9][0-9]}" ;;
        esac
    done
}

# apt_install PACKAGE...: installs as many of them as possible, and fails unless that is all
apt_install() {
    local package left_out=() apt=(apt-get -q -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold)
    # One broken source fails the update, but the others may have the packages.
    "${apt[@]}" update || :
    apt+=(install -y --no-install-recommends)
    ! "${apt[@]}" "$@" || return 0
    for package in "$@"; do "${apt[@]}" "$package" || left_out+=("$package"); done
    [ ${#left_out[@]} = 0 ] || { echo "not installed: ${left_out[*]}" >&2; return 1; }
}

# install_packages PACKAGE...: installs them, without starting their daemons or enabling them at boot
install_packages() (
    policy=/usr/sbin/policy-rc.d clusters=/etc/postgresql-common/createcluster.conf
    links_before=$(enabled_links) own_policy=
    # A policy that outlived Ctrl-C would keep all later packages from starting their daemons.
    trap 'rm -f "$own_policy"; disable_new_links "$links_before"' EXIT
    trap 'exit 130' INT TERM HUP
    if [ ! -e $policy ]; then
        own_policy=$policy
        printf '#!/bin/sh\nexit 101\n' > $policy && chmod 755 $policy
    fi
    if [[ $* == *postgres* && ! -e $clusters ]]; then
        mkdir -p "${clusters%/*}" && echo 'create_main_cluster = false' > $clusters
    fi
    # After a plain "su", root's PATH lacks programs that dpkg needs.
    export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 PATH=$PATH:/usr/sbin:/sbin
    apt_install "$@"
)
