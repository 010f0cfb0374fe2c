# shellcheck shell=bash disable=SC2154,SC2034
# The phone system that a reader of docs/guides/asterisk.md already has: Debian with Asterisk and
# MariaDB. Source this file after machines.sh.

debian_packages=(
    systemd systemd-sysv dbus iproute2 procps kmod iputils-ping e2fsprogs rsync libnbd-bin fuse3
    nbd-client mariadb-server odbc-mariadb asterisk asterisk-modules asterisk-voicemail
)

# bootstrap DIRECTORY
bootstrap() {
    local to=$1 mirror
    mirror=$(debian_mirror) || return
    rm -rf --one-file-system "$to"
    # Debian 12 has no Asterisk, and Debian 11's C library is too old for repld.
    unshare --mount mmdebstrap --mode=root --variant=apt --dpkgopt=force-unsafe-io --include="${debian_packages[*]}" \
        bookworm "$to" "deb $mirror "{bookworm,bullseye}" main" && echo "${debian_packages[*]}" > "$to/complete"
}

# Sets $debian to a root with the packages. The root is kept in target/roots for the next run.
fetch_debian() {
    need mmdebstrap apt-get flock
    debian=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/roots/asterisk-bookworm")
    mkdir -p "${debian%/*}"
    (
        flock 9
        grep -qsxF "${debian_packages[*]}" "$debian/complete" || bootstrap "$debian"
    ) 9> "$debian.lock" > "$T/debian.log" 2>&1 || skip "cannot fetch Debian with Asterisk: $(tail -n 1 "$T/debian.log")"
}

# without_phone_system NAME: keeps Asterisk and MariaDB from starting on a machine that is still off
without_phone_system() {
    local unit units=$T/$1/changes/etc/systemd/system
    mkdir -p "$units"
    for unit in asterisk.service mariadb.service mariadb.socket; do ln -s /dev/null "$units/$unit"; done
}

# set_up_odbc HOST: writes the only setting that is outside Asterisk's and MariaDB's directories
set_up_odbc() { put "$1" /etc "$here/asterisk/odbc.ini"; }

# set_up_asterisk HOST: adds two phones, a mailbox, and call records in MariaDB
set_up_asterisk() {
    put "$1" /etc/asterisk "$here"/asterisk/etc/*.conf
    run "$1" mariadb < "$here/asterisk/cdr.sql"
    # The old SIP driver would take port 5060 from PJSIP.
    run "$1" "sed -i '/^autoload/a noload => chan_sip.so' /etc/asterisk/modules.conf && systemctl restart asterisk"
}
