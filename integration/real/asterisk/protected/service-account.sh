# shellcheck shell=bash disable=SC2154,SC2034
# Root runs no program of Asterisk or MariaDB, and a name that the service chooses stays text.
# repld asks for the versions, and its sandbox can write here.
log=/run/replicator/asked
at_end "on $active 'rm -rf /usr/local/sbin/{asterisk,mariadb,mariadbd,my_print_defaults} $log /opt/odd* /var/spool/asterisk/odd* /etc/asterisk/pipe.conf'"
# The verdict is ok while the service starts, but check counts calls only afterwards.
wait_for 30 "the service runs" on "$active" "replctl status --json | grep 'phase.: .running' > /dev/null"
run "$active" "install -m 666 /dev/null $log"
for program in sbin/{asterisk,mariadbd} bin/{mariadb,my_print_defaults}; do
    run "$active" "install /dev/stdin /usr/local/sbin/${program#*/}" << END
#!/bin/sh
/usr/$program "\$@" && echo "${program#*/} \$(id -un)" >> $log
END
done
# On a terminal the programs also need a session of their own.
as "$active" asterisk "mkfifo /etc/asterisk/pipe.conf"
run "$active" "(script -qc 'replctl check --verbose' /dev/null || :) | grep 'the service has 0 calls'"
wait_for 90 "repld has asked for the version" on "$active" "grep -q mariadbd $log"
asked=$(on "$active" "sort -u $log | paste -sd ,")
[ "$asked" = "asterisk asterisk,mariadb mysql,mariadbd mysql,my_print_defaults mysql" ] || die "the accounts were: $asked"

run "$active" "install -d -o asterisk /opt/odd"
as "$active" asterisk "ln -s /opt/odd /var/spool/asterisk/odd\$'\e[2J\nforged'"
reports "$active" 'odd.u001b.2J.u000aforged leads to'
run "$active" "(replctl check; replctl status --all; journalctl -a -o cat -u replicator-failover@pbx) > shown 2>&1; ! grep -e \$'\e' -e ^forged shown"
