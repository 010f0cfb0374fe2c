# shellcheck shell=bash disable=SC2154,SC2034
# The phone system that a reader of docs/guides/asterisk.md already has: Debian with Asterisk and
# MariaDB. Source this file after machines.sh.
#
#   ASTERISK=16       Debian 12, with the Asterisk of Debian 11; the default
#   ASTERISK=newest   Debian unstable, in a root of its own; for asterisk.sh

debian_packages=(
    systemd systemd-sysv dbus iproute2 procps kmod iputils-ping e2fsprogs rsync libnbd-bin fuse3
    nbd-client mariadb-server odbc-mariadb asterisk asterisk-modules
)
case ${ASTERISK:-16} in
    # Debian 12 has no Asterisk, and Debian 11's C library is too old for repld.
    16) debian_suites=(bookworm bullseye) debian_packages+=(asterisk-voicemail) mariadb_data=/var/lib/mysql mariadb_run=/run/mysqld ;;
    newest) debian_suites=(unstable) mariadb_data=/var/lib/mariadb mariadb_run=/run/mariadbd ;;
    *) die "ASTERISK must be 16 or newest" ;;
esac

# bootstrap DIRECTORY
bootstrap() {
    local to=$1 mirror suite sources=() expires=true
    mirror=$(debian_mirror) || return
    for suite in "${debian_suites[@]}"; do sources+=("deb $mirror $suite main"); done
    rm -rf --one-file-system "$to"
    # The index of unstable expires after a week. Follow this machine's apt, whose mirror may be older.
    eval "$(apt-config shell expires Acquire::Check-Valid-Until/b)"
    unshare --mount mmdebstrap --mode=root --variant=apt --dpkgopt=force-unsafe-io \
        --aptopt="Acquire::Check-Valid-Until $expires" --include="${debian_packages[*]}" \
        "${debian_suites[0]}" "$to" "${sources[@]}" && echo "${debian_packages[*]}" > "$to/complete"
}

# Sets $debian to a root with the packages. The root is kept in target/roots for the next run.
fetch_debian() {
    need mmdebstrap apt-get flock
    debian=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/roots/${debian_name:-asterisk}-${debian_suites[0]}")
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
set_up_odbc() {
    sed "s,/run/mysqld,$mariadb_run," "$here/asterisk/odbc.ini" > "$T/odbc.ini"
    put "$1" /etc "$T/odbc.ini"
}

# set_up_asterisk HOST: adds two phones, a mailbox, and call records in MariaDB
set_up_asterisk() {
    put "$1" /etc/asterisk "$here"/asterisk/etc/*.conf
    run "$1" mariadb < "$here/asterisk/cdr.sql"
    # The old SIP driver would take port 5060 from PJSIP. Asterisk 22 has a second voicemail module.
    run "$1" "sed -i '/^autoload/a noload => chan_sip.so\\nnoload => app_voicemail_odbc.so' /etc/asterisk/modules.conf && systemctl restart asterisk"
}

# asterisk_pid HOST: prints the server's pid. The count of calls runs a client of the same name, which
# pidof would list too.
asterisk_pid() { on "$1" "pgrep --oldest -x asterisk"; }
