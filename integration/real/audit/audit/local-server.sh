# shellcheck shell=bash disable=SC2154,SC2034
# A start ends a server on the local copy, but only reports a bystander.
run "$standby" "systemd-run --unit by-hand mariadbd --user=mysql"
run "$standby" "systemd-run --unit editor sh -c 'exec sleep infinity 3>> /etc/asterisk/draft'"
finds "$standby" "(mariadbd) uses this host"
finds "$standby" "(sleep) uses this host"
run "$active" "fwconsole restart && mariadb -e 'create database newest' && replctl move $standby && ! pidof asterisk"
run "$standby" "mariadb newest -e '' && ! systemctl is-active by-hand && systemctl is-active editor"
finds "$standby" "(sleep) uses this host"
run "$standby" "$(grep -o -m 1 'kill [0-9]*' "$T/status.log")"
run "$standby" "replctl files drop /etc/asterisk/draft"
serves "$standby"
