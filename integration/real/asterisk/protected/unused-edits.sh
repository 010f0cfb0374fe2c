# shellcheck shell=bash disable=SC2154,SC2034
# An edit that the service does not see is reported until it is taken, dropped, or made on the active host too.
file=/etc/asterisk/features.conf
unused() { has_verdict "$active" "^pbx is degraded.*does not use the change of $2 that was made on $1"; }

# A folder with the databases of FreeSWITCH is no edit.
run "$standby" "mkdir /etc/asterisk/db && echo rows | tee /etc/asterisk/db/{core,fifo}.db"
run "$active" "sed -i '1i ; newer' $file"
run "$standby" "echo '; on the standby' >> $file"
unused "$standby" $file
run "$standby" "rm -r /etc/asterisk/db"
run "$standby" "grep 'nothing reports that' <(replctl protect --revert --dry-run)"
fails "$standby" "does not exist" "replctl files take $file.typo"
run "$standby" "replctl files edits | grep -x '+; on the standby' && replctl files take $file"
run "$active" "grep -x '; newer' $file && grep -x '; on the standby' $file"
find_roles

# A tool does the same work on every host.
run "$standby" "echo '; everywhere' | tee -a $file /etc/odbc.ini"
unused "$standby" "/etc/odbc.ini, $file"
run "$active" "echo '; everywhere' | tee -a $file /etc/odbc.ini"
find_roles

# Both hosts change a carried file, and a shell stays in a directory that the volume then hides.
run "$active" "sed -i 's/; everywhere/; right/' /etc/odbc.ini"
run "$standby" "sed -i 's/; everywhere/; wrong/' /etc/odbc.ini && mkfifo go && systemd-run --working-directory /etc/asterisk sh -c 'cat /root/go > late.conf'"
run "$standby" "replctl move $standby && grep -x '; right' /etc/odbc.ini && echo '; late' > go && rm go"
find_active
unused "$active" "/etc/odbc.ini, /etc/asterisk/late.conf"
fails "$active" "differs in the same place" "replctl files take /etc"
run "$active" "grep late /etc/asterisk/late.conf && replctl files drop /etc/odbc.ini && grep -rx '; wrong' /var/lib/replicator/*/replaced"
