# shellcheck shell=bash disable=SC2154,SC2034
# Links, settings and open files that leave the volume are found, and end no call.
pid=$(on "$active" "pidof asterisk")
run "$standby" "rm $spool && mkdir $spool"
run "$active" "mkdir /data/{voicemail,moved} && ln -s /data/voicemail $spool/more && cp /etc/asterisk/asterisk.conf ."
run "$active" "sed -i 's/^\[directories.*/[directories]/; s,^astspooldir.*,astspooldir => /data/moved,' /etc/asterisk/asterisk.conf"
run "$active" "install -d -o mysql /data/tables && mariadb -e \"create database d; create table d.t (n int) data directory '/data/tables'\""
run "$standby" "mkdir /data/rows && printf '[mysqld]\ndatadir=/data/rows\n' > /etc/mysql/mariadb.conf.d/90-data.cnf"
finds "$standby" "MariaDB keeps data in /data/rows"
finds "$standby" "$spool does not lead"
finds "$active" "/data/spool/more leads to /data/voicemail"
finds "$active" "keeps data in /data/moved"
finds "$active" "(mariadbd) writes to /data/tables"
run "$standby" "rm /etc/mysql/mariadb.conf.d/90-data.cnf && rmdir $spool && ln -s /data/spool $spool"
run "$active" "cp asterisk.conf /etc/asterisk/"
both "sed -i '/^\[service\]/a local = [\"/data/voicemail\", \"/data/tables/d\"]' $file && replctl adjust"
serves "$active"
run "$active" "[ \$(pidof asterisk) = $pid ] && mariadb -e 'drop database d'"
