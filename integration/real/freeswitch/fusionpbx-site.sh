# shellcheck shell=bash disable=SC2154,SC2034
# The site of freeswitch-site.sh with a real FusionPBX. Source this file after lib.sh. No route leaves
# the machines, so its installer can download nothing.
. "$here/freeswitch/freeswitch-site.sh"

debian_name=fusionpbx volume_size=1GiB
debian_packages+=(liblua5.2-0 nginx postgresql sudo ssl-cert iptables lsb-release php-{cli,fpm,pgsql,sqlite3,curl,xml,mbstring})
workers=(event_guard xml_cdr email_queue fax_queue websockets active_calls active_conferences system_status)
music=/usr/share/freeswitch/sounds/music

# boot_fusionpbx_site LABEL: runs the installer on both hosts, so that their passwords differ
boot_fusionpbx_site() {
    local module
    for module in lua pgsql xml_cdr local_stream; do
        [ -e "${FREESWITCH:-/nonexistent}/usr/lib/freeswitch/mod/mod_$module.so" ] ||
            skip "set FREESWITCH to a directory with FreeSWITCH's installed files, including mod_$module"
    done
    [ -d "${FUSIONPBX:-/nonexistent}/core" ] && [ -d "${FUSIONPBX_INSTALLER:-/nonexistent}/debian" ] ||
        skip "set FUSIONPBX and FUSIONPBX_INSTALLER to the sources of fusionpbx and fusionpbx-install.sh"
    need_site
    make_site "$1" pbx-a pbx-b pbx-w
    power_on pbx-a pbx-b pbx-w
    install_fusionpbx pbx-b &
    install_fusionpbx pbx-a
    wait $! || exit
    set_up_office
}

# install_fusionpbx HOST: takes the installer's steps, except its downloads, firewall and fail2ban.
# The domain is the virtual address, and the unit lacks the pause of which protect warns.
install_fusionpbx() {
    tar -cC "$FREESWITCH" --exclude include --exclude '*.a' etc usr | run "$1" "tar -xC / --keep-directory-symlink" || exit
    tar -cC "$FUSIONPBX" --exclude .git . | run "$1" "mkdir /var/www/fusionpbx && tar -xC /var/www/fusionpbx" || exit
    tar -cC "$FUSIONPBX_INSTALLER" debian | run "$1" "tar -x" || exit
    run "$1" "bash -e" << END
ldconfig
mkdir -p /var/cache/fusionpbx /var/lib/freeswitch/{db,recordings,storage} /var/{log,run}/freeswitch /usr/share/freeswitch/scripts $music
chown -R www-data: /var/www/fusionpbx
cd debian/resources
echo "domain_name=$address database_repo=system database_version=$(postgresql_version) php_version=\$(ls /etc/php)" >> config.sh
sed -i /sleep/d switch/source/freeswitch.service.package
for step in nginx postgresql switch/{conf-copy,package-permissions,package-systemd} finish; do sh ./\$step.sh < /dev/null; done
systemctl is-enabled ${workers[*]}
END
}

# sql STATEMENTS: runs them in the database of the active host
sql() { on "$active" "cd /; sudo -u postgres psql -qAt -v ON_ERROR_STOP=1 fusionpbx" <<< "$1" || die "$1"; }
# FusionPBX keeps the default password of the event socket.
fs_options=

# Adds the phones, keeps event_guard from banning them, and sets the two values that protect asks for.
set_up_office() {
    active=pbx-a standby=pbx-b
    sql "INSERT INTO v_extensions (extension_uuid, domain_uuid, extension, password, user_context, call_timeout, enabled)
            SELECT gen_random_uuid(), domain_uuid, n, 'test-secret', domain_name, 120, 'true' FROM v_domains, generate_series(1000, 1019) n;
        INSERT INTO v_access_control_nodes (access_control_node_uuid, access_control_uuid, node_type, node_cidr)
            SELECT gen_random_uuid(), access_control_uuid, 'allow', '192.0.2.0/24' FROM v_access_controls WHERE access_control_name = 'rfc1918';
        UPDATE v_sip_profile_settings SET sip_profile_setting_value = 'true', sip_profile_setting_enabled = 'true'
            WHERE sip_profile_setting_name = 'track-calls';
        UPDATE v_sofia_global_settings SET global_setting_value = 'false', global_setting_enabled = 'true'
            WHERE global_setting_name = 'auto-restart'"
    run pbx-a "rm -rf /var/cache/fusionpbx/*"
}

# upload_music NUMBER: puts a file where the web interface stores hold music. It has the tone of that
# phone, and is too large for carry.
upload_music() {
    python3 - "$1" << 'END' | run "$active" "sudo -u www-data sh -c 'mkdir -p $music/default/8000 && cat > $music/default/8000/own.wav' && sync -f $music" || exit
import struct, sys
level = 16 + int(sys.argv[1]) % 100
audio = bytes([level] * 8 + [level | 0x80] * 8) * 320_000
header = b"RIFF", 36 + len(audio), b"WAVEfmt ", 16, 7, 1, 8000, 8000, 1, 8, b"data", len(audio)
sys.stdout.buffer.write(struct.pack("<4sI8sIHHIIHH4sI", *header) + audio)
END
}

count_imported() { sql "SELECT count(*) FROM v_xml_cdr WHERE caller_id_number = '1002'"; }
has_imported_more() { [ "$(count_imported)" -gt "$1" ]; }
server_sees_ringing() { fs "show channels" | grep -q ',outbound,.*,RINGING,'; }
# office_works CODE MUSIC: a colleague picks a call up with that code and holds it, and it gets its record
office_works() {
    local before
    before=$(count_imported)
    press ring 1004
    press "dial 1004" 1002
    wait_for 10 "the phone rings" server_sees_ringing
    press "dial $1" 1003
    talk 1002
    press hold 1003
    await_phones "talking $2" 1002
    press hang_up 1002
    await_phones idle 1003 1004
    wait_for 10 "the record is imported" has_imported_more "$before"
    say "on $active, $1 picks a call up, the uploaded music plays, and the record is imported"
}

# Checks that the standby runs no server or worker, and has repeated no start since its boot.
standby_is_idle() {
    run "$standby" "systemctl show -p Id,NRestarts,ActiveState freeswitch ${workers[*]} | tee shown &&
        ! grep -E 'NRestarts=[1-9]|State=(activ|failed)' shown && ! pgrep -x 'php|postgres|freeswitch'"
}

# check_names_all TEXT...: the active host's check has each text
check_names_all() {
    local text
    run "$active" "(replctl check || :) | tr -s ' \n' ' ' | tee checked"
    for text in "$@"; do run "$active" "grep -q -- '$text' checked"; done
}
check_is_quiet() {
    check_names_all "has the units"
    run "$active" "! grep -E 'FusionPBX|outside the service|are unknown' checked"
}
