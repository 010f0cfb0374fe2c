# shellcheck shell=bash disable=SC2154,SC2034,SC2016
# The kinds of upkeep in year.sh. They work in any order, and a kind that repeats changes its files
# again, because they contain $day. Each kind has one of these classes:
#
#   harmless     No alert, and the verdict is ok without a command.
#   disruptive   Alerts are right, but the verdict becomes ok without a command.
#   advised      The verdict may ask for commands.
#   reported     The verdict must ask for commands.

declare -A class=()
kinds=()
# kind NAME CLASS: its function is upkeep_NAME
kind() { kinds+=("$1") class[$1]=$2; }

# --- Certificates

kind renewal harmless
upkeep_renewal() { renew_certificates; note_certificate; }

kind renewal-hook advised
upkeep_renewal_hook() {
    write "$active" /etc/letsencrypt/renewal-hooks/deploy/asterisk 755 << END
#!/bin/sh
asterisk -rx 'dialplan set global RENEWED $day'
END
    extension renewed '${RENEWED}'
    effects[renewal-hook]="renew_certificates && gives renewed $day"
}

kind new-domain advised
upkeep_new_domain() {
    issue_certificate "sip$day.example"
    use_certificate "/etc/letsencrypt/live/sip$day.example"/{fullchain,privkey}.pem
}

kind bought-certificate advised
upkeep_bought_certificate() {
    at_active "install -d -g asterisk -m750 /opt/tls-$day && cd /opt/tls-$day &&
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pbx.example -keyout pbx.key -out pbx.crt 2> /dev/null && chown asterisk pbx.key"
    use_certificate "/opt/tls-$day"/pbx.{crt,key}
}

kind renewal-by-hand advised
upkeep_renewal_by_hand() {
    upkeep_bought_certificate
    at_active "replctl files carry --yes /opt/tls-$day"
    night
    sign_by_hand "/opt/tls-$day" 90
    note_certificate
    works "the renewal by hand" "wait_for 6 'the volume has it' on $active 'grep -rqF $(sed -n 6p "$T/newest.pem") /srv/pbx/.carried'"
}

kind copied-certificate reported
upkeep_copied_certificate() {
    local keys=/etc/asterisk/keys/$day
    issue_certificate "copy$day.example" --deploy-hook "'install -D -o asterisk -t $keys \$RENEWED_LINEAGE/*.pem'"
    use_certificate "$keys"/{fullchain,privkey}.pem
    must_name "only $active renews the certificate"
    effects[copied-certificate]="lineage=$keys can_renew"
}

kind renewal-plugin reported
upkeep_renewal_plugin() {
    local name=office$day tree=$T/plugin-$day
    local site=$tree/usr/lib/python3/dist-packages
    mkdir -p "$tree/DEBIAN" "$site/$name-1.egg-info"
    printf '%s\n' "Package: certbot-$name" Version:\ 1 Architecture:\ all Maintainer:\ office Description:\ plugin > "$tree/DEBIAN/control"
    printf '%s\n' "Name: $name" "Version: 1" > "$site/$name-1.egg-info/PKG-INFO"
    printf '%s\n' "[certbot.plugins]" "$name = $name:Authenticator" > "$site/$name-1.egg-info/entry_points.txt"
    echo "from certbot._internal.plugins.standalone import Authenticator" > "$site/$name.py"
    dpkg-deb -b "$tree" "$T/mirror" > /dev/null || die "cannot pack the plugin"
    update_indexes
    apt_install "$active" "certbot-$name"
    at_active "sed -i '/^authenticator/s/=.*/= $name/' /etc/letsencrypt/renewal/pbx.example.conf"
    must_name "lacks the package certbot-$name"
}

kind deleted-certificate reported
upkeep_deleted_certificate() {
    upkeep_bought_certificate
    carry_from_both "/opt/tls-$day"
    wait_for 6 "the certificate is carried" on "$standby" "replctl files | grep -E '^carried .*/opt/tls-$day .*(named in|used by)' > /dev/null"
    at_active "rm -r /opt/tls-$day"
    must_name "no longer has /opt/tls-$day/pbx.crt .named in /etc/asterisk/pjsip.conf"
}

# A web server on the standby uses a carried certificate, which only the active host renews.
kind shared-certificate reported
upkeep_shared_certificate() {
    sign_by_hand "/opt/web-$day" 0
    write "$standby" /etc/intranet.conf <<< "tls /opt/web-$day/pbx.crt /opt/web-$day/pbx.key"
    carry_from_both "/opt/web-$day"
    sign_by_hand "/opt/web-$day" 90
    must_name "intranet.conf: the copy of /opt/web-$day/pbx.crt on $standby is valid only until"
}

kind own-hook disruptive
upkeep_own_hook() {
    local hook=/etc/letsencrypt/renewal-hooks/deploy/mail$day
    write "$standby" "$hook" 755 <<< $'#!/bin/sh\ntrue'
    must_name "does not use the change of $hook"
    run "$standby" "replctl files drop $hook"
    upkeep_move
    on "$standby" "test -x $hook && ! grep $hook /srv/pbx/.carried/files/index.json" || fault "the standby's own hook is not its own after a move"
}

# --- The database

kind database-password disruptive
upkeep_database_password() {
    at_active "mariadb -e \"alter user asterisk@localhost identified by 'secret$day'\" && sed -i '/^username/d' /etc/asterisk/res_odbc.conf &&
        sed -i -e '/^User\|^Password/d' -e '/^\[cdr\]/a User = asterisk\nPassword = secret$day' /etc/odbc.ini &&
        chgrp asterisk /etc/odbc.ini && chmod 640 /etc/odbc.ini"
    restart_asterisk
    takes_calls "password$day"
}

kind database-setting advised
upkeep_database_setting() {
    write "$active" /etc/mysql/mariadb.conf.d/90-office.cnf <<< $'[mysqld]\n'"max_connections = $((200 + day))"
    at_active "mariadb -e 'set global max_connections = $((200 + day))'"
    effect database-setting at_active "mariadb -Ne 'select @@max_connections' | grep -x $((200 + day))"
}

kind database-dump harmless
upkeep_database_dump() { at_active "mariadb-dump asteriskcdrdb > /var/backups/cdr.sql && mariadb-check --optimize asteriskcdrdb"; }

# --- Scheduled jobs

# schedule NAME COMMAND: adds or replaces a line in the crontab of asterisk
schedule() { at_active "{ crontab -u asterisk -l | grep -v '# $1\$'; echo '* * * * * $2 # $1'; } > crontab.new; crontab -u asterisk crontab.new"; }

kind crontab harmless
upkeep_crontab() {
    schedule purge "logger -t job purge$day"
    cron_jobs[crontab]=purge$day
}

kind cron-script advised
upkeep_cron_script() {
    write "$active" /usr/local/bin/call-report 755 <<< $'#!/bin/sh\n'"logger -t job report$day"
    schedule report /usr/local/bin/call-report
    cron_jobs[cron-script]=report$day
}

kind cron-file advised
upkeep_cron_file() {
    write "$active" /etc/cron.d/wake-up-calls <<< "* * * * * asterisk logger -t job wake$day"
    cron_jobs[cron-file]=wake$day
}

# The job runs too rarely to be seen, so only the crontab names its directory.
kind job-directory reported
upkeep_job_directory() {
    at_active "install -d -o asterisk /var/backups/calls$day &&
        { crontab -u asterisk -l; echo '0 0 29 2 * date > /var/backups/calls$day/all'; } > crontab.new; crontab -u asterisk crontab.new"
    must_name "directory /var/backups/calls$day"
    effect job-directory at_active "runuser -u asterisk touch /var/backups/calls$day/all"
}

# --- The dial plan, and the programs and files that it uses

kind extension harmless
upkeep_extension() { extension sales $day; effect extension gives sales $day; }

kind astdb harmless
upkeep_astdb() {
    asterisk_do "database put office forward $day"
    extension forward '${DB(office/forward)}'
    effect astdb gives forward $day
}

kind agi advised
upkeep_agi() {
    write "$active" /etc/crm/lookup.conf <<< "customer=$day"
    write "$active" /usr/local/bin/crm-lookup 755 << 'END'
#!/bin/sh
. /etc/crm/lookup.conf
while read -r line && [ -n "$line" ]; do :; done
echo "SET VARIABLE CUSTOMER $customer"
read -r line
END
    extension crm '${CUSTOMER}' 'AGI(/usr/local/bin/crm-lookup)'
    effect agi gives crm $day
}

# Nobody calls this number before the power cut, so only the dial plan names the script.
kind untried-script advised
upkeep_untried_script() {
    write "$active" /usr/local/bin/fire-alarm 755 <<< $'#!/bin/sh\n'"[ \$1 = $day ]"
    extension alarm '${SYSTEMSTATUS}' "System(/usr/local/bin/fire-alarm $day)"
    effects[untried-script]="gives alarm SUCCESS"
}

kind script-package advised
upkeep_script_package() {
    publish jq
    apt_install "$active" jq
    write "$active" /var/lib/asterisk/route 755 <<< $'#!/bin/sh\n'"echo '{\"route\": $day}' | jq -j .route"
    extension route '${SHELL(/var/lib/asterisk/route)}'
    effect script-package gives route $day
}

# Python also writes a cache beside the module, if it may.
kind python-module advised
upkeep_python_module() {
    write "$active" /opt/billing/rates.py <<< "CENTS = $day"
    write "$active" /opt/billing/price 755 <<< $'#!/usr/bin/python3\nimport rates\nprint(rates.CENTS, end="")'
    at_active "chown -R asterisk /opt/billing"
    extension price '${SHELL(/opt/billing/price)}'
    effect python-module gives price $day
}

# pip compiles a library, so Python opens only the caches. The second module is used later.
kind python-library reported
upkeep_python_library() {
    local dir
    dir=$(on "$active" "python3 -c 'import site; print(site.getsitepackages()[0])'")/crm$day
    at_active "mkdir -p $dir && touch $dir/{__init__,first,second}.py && python3 -m compileall -q $dir"
    extension first '${SYSTEMSTATUS}' "System(python3 -c 'import crm$day.first')"
    extension second '${SYSTEMSTATUS}' "System(python3 -c 'import crm$day.second')"
    gives first SUCCESS
    must_name "crm$day/first.py"
    effects[python-library]="gives second SUCCESS"
}

# No text has the whole path, and the standby's directory has the wrong owner.
kind log-directory reported
upkeep_log_directory() {
    both "mkdir /var/log/crm$day"
    at_active "chown asterisk /var/log/crm$day"
    extension note '${SYSTEMSTATUS}' "System(cd /var && sleep 0.1 >> log/crm$day/calls.log)"
    effect log-directory gives note SUCCESS
    must_name "/var/log/crm$day .written by .*closed to asterisk"
}

kind dated-directories harmless
upkeep_dated_directories() {
    both "install -d -o asterisk /var/cache/faxes"
    extension archive '${SYSTEMSTATUS}' 'System(install -D /etc/hostname /var/cache/faxes/${UNIQUEID}/page)'
    effect dated-directories gives archive SUCCESS
}

kind prompt-for-each-call disruptive
upkeep_prompt_for_each_call() {
    both "install -d -o asterisk /opt/tts$day/cache"
    write "$active" /var/lib/asterisk/say 755 <<< $'#!/bin/sh\nhead -c 800 /dev/urandom > $1.ulaw; sleep 0.1; printf $1'
    extension say '${PLAYBACKSTATUS}' "Playback(\${SHELL(/var/lib/asterisk/say /opt/tts$day/cache/\${UNIQUEID})})"
    gives say SUCCESS
    must_name "writes files to /opt/tts$day/cache"
    follow_advice
    effect prompt-for-each-call gives say SUCCESS
}

kind local-server harmless
upkeep_local_server() {
    at_active "systemd-run --unit crm$day python3 -m http.server -b 127.0.0.1 -d /var/empty 4573"
    wait_for 6 "the server listens" on "$active" "ss -Hltn sport 4573 | grep -q ."
    extension link '${SYSTEMSTATUS}' "System(bash -c 'cat < /dev/tcp/127.0.0.1/4573 &')"
    gives link SUCCESS
    on "$active" "grep -q 'connected to python3 (4573/tcp)' <(replctl check)" || fault "check does not name the local server"
    at_active "systemctl stop crm$day"
}

kind temporary-files harmless
upkeep_temporary_files() {
    extension fax '${SYSTEMSTATUS}' 'System(date > /tmp/fax-${UNIQUEID} && cp /tmp/fax-${UNIQUEID} /var/tmp/ && getent hosts localhost)'
    effect temporary-files gives fax SUCCESS
}

kind include advised
upkeep_include() {
    local file="/srv/branch office/numbers.conf"
    write "$active" "$file" <<< "exten => branch-number,1,Return($day)"
    at_active "sed -i '/numbers.conf/d' /etc/asterisk/extensions.conf && echo '#include \"$file\"' >> /etc/asterisk/extensions.conf"
    extension branch '${GOSUB_RETVAL}' 'Gosub(branch-number,1)'
    effect include gives branch $day
}

# add_sound NAME DIRECTORY: Asterisk names a sound without its suffix
add_sound() {
    at_active "mkdir -p $2 && head -c 800 /dev/urandom > $2/$1$day.ulaw"
    extension "$1" '${PLAYBACKSTATUS}' "Playback($2/$1$day)"
    effect "the $1 sound" gives "$1" SUCCESS
}
kind greeting harmless
upkeep_greeting() { add_sound greeting /var/lib/asterisk/sounds/custom; }
kind language advised
upkeep_language() { add_sound welsh /usr/share/asterisk/sounds/cy; }

# --- Units and accounts

kind drop-in advised
upkeep_drop_in() {
    write "$active" /etc/office.env 600 <<< "OFFICE=$day"
    write "$active" /etc/systemd/system/asterisk.service.d/office.conf <<< $'[Service]\nEnvironmentFile=/etc/office.env'
    at_active "systemctl daemon-reload"
    restart_asterisk
    extension office '${ENV(OFFICE)}'
    effect drop-in gives office $day
}

kind group advised
upkeep_group() {
    at_active "groupadd door$day && usermod -aG door$day asterisk && printf $day | install -g door$day -m640 /dev/stdin /etc/door-code"
    restart_asterisk
    extension door '${SHELL(cat /etc/door-code)}'
    effect group gives door $day
}

kind colleague harmless
upkeep_colleague() { at_active "useradd -m -G adm admin$day && echo admin$day:secret$day | chpasswd"; }

# --- Mail and logs

kind deferred-mail harmless
upkeep_deferred_mail() {
    at_active "sed -i 's/,Bob.*/,Bob,bob$day@office.example/' /etc/asterisk/voicemail.conf && rm -f /var/spool/exim4/db/*"
    asterisk_do "voicemail reload"
    takes_voicemail
    wait_for 20 "the mail is deferred" on "$active" "grep -q '== bob$day@' /var/log/exim4/mainlog"
    effect "the old voicemail" has_voicemails "$(count_voicemails)"
}

kind logrotate harmless
upkeep_logrotate() { both "logrotate --force /etc/logrotate.conf"; }

# --- Packages

# update_in_turn HOST HOST: the first host gets a library of Asterisk a day earlier
update_in_turn() {
    publish_update libjansson4
    apt_install "$1" libjansson4
    night
    needs_no_advice "an update of only $1"
    apt_install "$2" libjansson4
}
kind update-active-first harmless
upkeep_update_active_first() { update_in_turn "$active" "$standby"; }
kind update-standby-first harmless
upkeep_update_standby_first() { update_in_turn "$standby" "$active"; }

kind reinstall-on-standby harmless
upkeep_reinstall_on_standby() {
    publish asterisk-config
    publish asterisk
    apt_install "$standby" --reinstall asterisk-config asterisk
}

kind admin-tool harmless
upkeep_admin_tool() { publish tree; apt_install "$active" tree; at_active "tree -d /etc/asterisk"; }

# --- The host's own settings

kind name-service harmless
upkeep_name_service() {
    at_active "echo '192.0.2.1 printer$day' >> /etc/hosts && printf 'nameserver 127.0.0.1\nsearch floor$day.example\n' > /etc/resolv.conf"
    asterisk_do "core reload"
}

# A script reads a USB disk and a snapshot, and unmounts each at once. The reader of fanotify rests in a
# flood of opens. A slow machine cannot make one, so the test pauses that thread.
kind backup-disk harmless
upkeep_backup_disk() {
    put "$active" /root "$here/asterisk/year/pause_thread.py"
    on "$active" "bash -e" > "$T/backup.log" 2>&1 << 'END' || fault "the backup script fails: $(tail -n 2 "$T/backup.log" | xargs)"
reader=$(grep -lsx opens /proc/$(systemctl show -P MainPID replicator-failover@pbx)/task/*/comm | cut -d / -f 5)
mkdir -p /mnt/usb /var/tmp/tree && touch /var/tmp/tree/file && mkfs.ext4 -qF -d /var/tmp/tree /var/tmp/disk 8M
loop=$(losetup --show -f /var/tmp/disk)
trap 'losetup -d $loop; rm -r /dev/sdz /var/tmp/{tree,disk}' EXIT
cp -a $loop /dev/sdz
for source in /dev/sdz '--bind /var/tmp/tree'; do
    mount $source /mnt/usb
    ./pause_thread.py $reader sh -c 'cat /mnt/usb/file && umount /mnt/usb' || { umount -l /mnt/usb; code=1; }
done
exit ${code:-0}
END
}

kind ssh-keys harmless
upkeep_ssh_keys() {
    at_active "ssh-keygen -q -t ed25519 -N '' -f laptop$day && cat laptop$day.pub >> .ssh/authorized_keys &&
        rm /etc/ssh/ssh_host_ed25519_key* && ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key && systemctl reload ssh"
    set_up_ssh pbx-a pbx-b
}

# --- Habits from other clusters, and mistakes

# A tool such as Ansible writes the same files on each host.
kind same-edit harmless
upkeep_same_edit() {
    local n
    on "$active" "cat /etc/odbc.ini && printf '[archive$day]\nDriver = MariaDB Unicode\n'" > "$T/odbc.new"
    for n in "$standby" "$active"; do
        run "$n" "cat > /etc/odbc.ini" < "$T/odbc.new"
        write "$n" /etc/asterisk/rtp.conf <<< $'[general]\nrtpstart = 10000\n'"rtpend = $((20000 + 2 * day))"
    done
    effect same-edit at_active "grep archive$day /etc/odbc.ini && grep $((20000 + 2 * day)) /etc/asterisk/rtp.conf"
}

kind edit-on-standby reported
upkeep_edit_on_standby() {
    run "$standby" "printf '[support$day]\nstrategy = ringall\n' >> /etc/asterisk/queues.conf"
    effects[edit-on-standby]="at_active 'grep -w support$day /etc/asterisk/queues.conf'"
}

# --- Restarts

kind restart disruptive
upkeep_restart() { at_active "systemctl restart mariadb"; restart_asterisk; }

kind move disruptive
upkeep_move() { run "$standby" "replctl move $standby"; }

kind reboot-active disruptive
upkeep_reboot_active() { reboot_machine "$active"; }

kind reboot-standby disruptive
upkeep_reboot_standby() { reboot_machine "$standby"; }

# The repaired host returns with an old certificate and an old crontab.
kind repair disruptive
upkeep_repair() {
    fail_over
    upkeep_renewal
    upkeep_crontab
    power_on "$standby"
}
