# shellcheck shell=bash disable=SC2154,SC2034
# The phone system that a reader of docs/guides/asterisk.md already has: Debian with Asterisk and
# MariaDB. Source this file after machines.sh.
. "$here/machine-debian.sh"

debian_packages=(
    systemd systemd-sysv dbus iproute2 procps kmod iputils-ping e2fsprogs rsync libnbd-bin fuse3
    nbd-client mariadb-server odbc-mariadb asterisk asterisk-modules
)
if [ "$debian_release" = sid ]; then
    # Its ssh server does not depend on the client, which set_up_ssh needs.
    debian_packages+=(openssh-client) mariadb_data=/var/lib/mariadb mariadb_run=/run/mariadbd
else
    # Debian 12 and 13 have no Asterisk, so they get Asterisk 16 from Debian 11. That of sid does not
    # install on them, and Debian 11's own C library is too old for repld.
    debian_suites+=(bullseye) debian_packages+=(asterisk-voicemail) mariadb_data=/var/lib/mysql mariadb_run=/run/mysqld
fi

# bootstrap DIRECTORY
bootstrap() {
    rm -rf --one-file-system "$1"
    make_debian "$1" --variant=apt --include="${debian_packages[*]}" && echo "${debian_packages[*]}" > "$1/complete"
}

# Whether $debian has the packages. A root of sid must also be less than a week old.
root_is_current() {
    grep -qsxF "${debian_packages[*]}" "$debian/complete" || return
    [ "${debian_suites[0]}" != sid ] || [ -n "$(find "$debian/complete" -mtime -7)" ]
}

# Sets $debian to a root with the packages. The root is kept in target/roots for the next run.
fetch_debian() {
    need mmdebstrap apt-get flock
    debian=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/roots/${debian_name:-asterisk}-${debian_suites[0]}")
    mkdir -p "${debian%/*}"
    (
        flock 9
        root_is_current || bootstrap "$debian"
    ) 9> "$debian.lock" > "$T/debian.log" 2>&1 || skip "cannot fetch Debian ${debian_suites[0]}: $(tail -n 1 "$T/debian.log")"
    need_libc_of "$debian"
}

# Prints the major version of the PostgreSQL in $debian, which is part of its paths and its unit's name.
postgresql_version() { ls "$debian/usr/lib/postgresql"; }

# without_phone_system NAME: keeps Asterisk and MariaDB from starting on a machine that is still off
without_phone_system() {
    local unit units=$T/$1/changes/etc/systemd/system
    mkdir -p "$units"
    for unit in asterisk.service mariadb.service mariadb.socket; do ln -s /dev/null "$units/$unit"; done
}

# boot_plain_machines HOST...: boots hosts that have the programs and units, and no phone system
boot_plain_machines() {
    local n
    make_machines "$debian" "$@"
    for n; do without_phone_system "$n"; done
    power_on "$@"
    for n; do
        put "$n" /usr/sbin "$bin"/{repld,replctl,repl-fence}
        put "$n" /usr/lib/systemd/system -m644 "$here"/../../tools/packaging/systemd/*
    done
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
