# shellcheck shell=bash disable=SC2154,SC2034
# The probe leaves no line in Asterisk's log. Logs alone are synced less often than recordings and call records.

# commits_for FILE: appends to the file for eight seconds, and prints the file system's commits in that time
commits_for() {
    on "$active" "bash -e" << END
commits() { cut -d ' ' -f 1 /proc/fs/jbd2/\$(basename \$(findmnt -no SOURCE /srv/pbx))-*/info | head -n 1; }
echo first >> $1 && sync -f $1
before=\$(commits)
for line in {1..16}; do echo \$line >> $1 && sleep 0.5; done
echo \$((\$(commits) - before))
END
}
# A server that has just started writes other files too, so a comparison may have to be repeated.
logs_are_synced_less_than() {
    local of_log of_file
    of_file=$(commits_for "$1") && of_log=$(commits_for /var/log/asterisk/scanner) || exit
    say "commits for $1: $of_file; for a log: $of_log"
    ((of_log > 0 && of_file >= 2 * of_log))
}
run "$active" "mkdir -p /var/log/asterisk/cdr-csv"
for file in /var/spool/asterisk/recording /var/log/asterisk/cdr-csv/records; do
    wait_for 90 "$file is synced more often than a log" logs_are_synced_less_than $file
done
run "$active" "rm /var/spool/asterisk/recording /var/log/asterisk/{scanner,cdr-csv/records}"
run "$active" "asterisk -rx 'pjsip show endpoints' | grep replicator-probe && ! grep -r replicator-probe /var/log/asterisk"
