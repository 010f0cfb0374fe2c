# shellcheck shell=bash disable=SC2154,SC2034
# A stock FreeSWITCH on two hosts with a witness, and its phones. Source this file after lib.sh.
. "$here/asterisk/site.sh"
. "$here/asterisk/events.sh"

debian_name=freeswitch debian_suites=("${debian_suites[0]}")
debian_packages=(
    systemd systemd-sysv dbus iproute2 procps kmod iputils-ping e2fsprogs rsync libnbd-bin fuse3 nbd-client restic sqlite3 openssl
    libcurl4 libspeex1 libspeexdsp1 libtiff6 libsndfile1 libpq5 libedit2 libodbc2 libpng16-16 libfreetype6 libxml2
)

# boot_stock_site LABEL MACHINE...: installs FreeSWITCH and the product, and protects nothing.
# The machine $guest gets its own kernel.
boot_stock_site() {
    local n
    [ -x "${FREESWITCH:-/nonexistent}/usr/bin/freeswitch" ] ||
        skip "Debian has no FreeSWITCH: set FREESWITCH to a directory with its installed files"
    need_site
    # A repository on the file system of the stores would be a finding.
    mount -t tmpfs -o X-mount.mkdir storage "$T/storage" && at_end "umount -l $T/storage" || skip "no tmpfs"
    make_site "$@"
    [ -z "${guest:-}" ] || give_own_kernel "$guest"
    power_on "${@:2}"
    for n in "${@:2}"; do
        install_product "$n"
        [ "$n" = pbx-w ] || install_freeswitch "$n"
    done
}

# install_freeswitch HOST: does what the packages do. Then changes the two stock passwords, turns TLS
# on, adds some extensions, and replaces the public STUN server, to which no route leads.
install_freeswitch() {
    tar -cC "$FREESWITCH" --exclude include --exclude '*.a' etc usr | run "$1" "tar -xC / --keep-directory-symlink" || exit
    put "$1" /etc/freeswitch/dialplan/default -m644 "$here/freeswitch/00_ports.xml"
    run "$1" "bash -e" << 'END'
ldconfig
useradd --system --uid 400 --user-group --home /var/lib/freeswitch freeswitch
install -d -o freeswitch -g freeswitch -m 770 /var/lib/freeswitch/{,db,recordings,storage} /var/log/freeswitch /etc/freeswitch/tls
echo 'd /run/freeswitch 0755 freeswitch freeswitch' > /etc/tmpfiles.d/freeswitch.conf
systemd-tmpfiles --create freeswitch.conf
cd /etc/freeswitch
sed -i -e 's/default_password=1234/default_password=test-secret/; s/internal_ssl_enable=false/internal_ssl_enable=true/' \
    -e '/cmd="stun-set"/ { s/stun-set/set/; s/stun:[a-z.]*/$${local_ip_v4}/ }' vars.xml
# This sample user would stand for all phones in 192.0.2.0/24.
rm directory/default/brian.xml
sed -i 's/ClueCon/a\&amp;b/' autoload_configs/event_socket.conf.xml
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pbx -keyout - 2> /dev/null | tee tls/{wss,dtls-srtp,cafile}.pem > tls/agent.pem
cat > dialplan/default/00_recorded.xml << 'XML'
<extension name="recorded">
  <condition field="destination_number" expression="^44(\d{4})$">
    <action application="record_session" data="$${recordings_dir}/$1.wav"/>
    <action application="transfer" data="$1"/>
  </condition>
</extension>
<extension name="echo-without-answer">
  <condition field="destination_number" expression="^46(\d{4})$">
    <action application="set" data="continue_on_fail=true"/>
    <action application="bridge" data="{originate_timeout=2}user/$1@$${domain}"/>
    <action application="answer"/>
    <action application="echo"/>
  </condition>
</extension>
<extension name="recorded-echo">
  <condition field="destination_number" expression="^4500$">
    <action application="answer"/>
    <action application="record_session" data="$${recordings_dir}/echo.wav"/>
    <action application="echo"/>
  </condition>
</extension>
XML
systemctl daemon-reload
systemctl enable --now freeswitch
END
}

# fs COMMAND: runs a command of the active FreeSWITCH
fs_options="-p 'a&b'"
fs() { on "$active" "fs_cli $fs_options -x '$1'"; }
find_roles() { wait_for 30 "the cluster is ok" site_is_ok; find_active; }

# Each of these two faults makes the standby the active host. mend_site must follow.
lose_power() { swap_roles; power_off "$standby"; }
move_service() { swap_roles; run "$active" "replctl move $active"; }
swap_roles() {
    read -r active standby <<< "$standby $active"
    earlier_counts=$(returned_counts | wc -l)
}
mend_site() { has_power "$standby" || power_on "$standby"; find_roles; }
returned_counts() { on "$active" "replctl events --since 1h" | grep -oE '[0-9]+ of [0-9]+ calls? returned'; }
has_new_count() { [ "$(returned_counts | wc -l)" -gt "$earlier_counts" ]; }
# reports_returned "N of M": checks the event of the last fault
reports_returned() {
    wait_for 20 "an event counts the calls" has_new_count
    [[ $(returned_counts | tail -n 1) == "$1 "* ]] || die "not $1: $(returned_counts | tail -n 1)"
}

# --- The phones. desk_phones.py has their commands and their states.

start_phones() {
    mkfifo "$T/keys" && : > "$T/pressed" && : > "$T/phones"
    (outside setsid nice -n -15 "$here/freeswitch/desk_phones.py" $address "$T/phones" <> "$T/keys" >> "$T/phones.log" 2>&1 &)
    ln -s phones "$T/phones-state.log"
}
# press COMMAND NUMBER...: returns when the state shows the effect
press() {
    printf "%s $1\n" "${@:2}" | tee -a "$T/pressed" 1<> "$T/keys"
    wait_for 5 "the phones take '$1'" grep -qx "commands $(wc -l < "$T/pressed")" "$T/phones"
}
# await_phones PATTERN NUMBER...: waits until the state of each phone begins with the pattern
await_phones() {
    local n
    for n in "${@:2}"; do wait_for 8 "$n is '$1'" grep -qE "^$n $1" "$T/phones"; done
}
# register TRANSPORT NUMBER...
register() { press "register $1" "${@:2}"; await_phones idle "${@:2}"; }

# In these functions, each of the given phones has a call with the next number.
partners() { local n; for n in "$@"; do echo $((n + 1)); done; }
connect() {
    local n
    for n in "$@"; do press "dial ${prefix:-}$((n + 1))" "$n"; done
    talk "$@"
}
talk() {
    local n
    for n in "$@"; do
        await_phones "talking $((n + 1))" "$n"
        await_phones "talking $n" $((n + 1))
    done
}
# Waits until both phones have had a new INVITE since their mark, and hear each other.
are_recovered() {
    local n
    for n in "$@" $(partners "$@"); do await_phones 'talking 1[0-9]+ [0-9.]+ [1-9]' "$n"; done
    talk "$@"
}
longest_silence() { awk '$4 > most { most = $4 } END { print most }' "$T/phones"; }

# A leg is stored at its answer, but gets its tag only with the caller's ACK.
has_stored_legs() {
    [ "$(on "$active" "sqlite3 -readonly /var/lib/freeswitch/db/calls.db" <<< "SELECT count(*) FROM legs WHERE metadata LIKE '%<sip_to_tag>%'" 2>&1)" = "$1" ]
}
await_stored_legs() { wait_for 5 "the store has $1 legs" has_stored_legs "$1"; }

# Checks that the server has invited no phone to a call that had ended. A new call comes after any such INVITE.
has_no_old_call() {
    find_roles
    register udp 1018 1019
    connect 1018
    await_stored_legs 2
    awk '$6 > 0 { exit 1 }' "$T/phones" || die "a call has returned after $1"
    fs "show channels count" | grep -qx '2 total.' || die "FreeSWITCH has old channels after $1"
}
