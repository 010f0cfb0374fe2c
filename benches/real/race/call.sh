# shellcheck shell=sh disable=SC2154
# The row of the recorded call. Asterisk and MariaDB run in the Debian root of the tests.

asterisk_modules='res_pjproject res_sorcery_config res_sorcery_memory res_sorcery_astdb res_timing_timerfd res_rtp_asterisk
    res_pjsip res_pjsip_session res_pjsip_pubsub res_pjsip_sdp_rtp res_pjsip_caller_id res_pjsip_authenticator_digest
    res_pjsip_endpoint_identifier_user chan_pjsip res_odbc res_odbc_transaction cdr_adaptive_odbc cdr_csv
    pbx_config func_cdr func_callerid app_echo app_mixmonitor codec_ulaw format_pcm'
on_volume='lib/mysql lib/asterisk log/asterisk spool/asterisk'

sql() { chroot /debian /usr/bin/mariadb --no-defaults -N -S /run/mysqld/mysqld.sock -e "$1"; }

mount_debian() {
    for module in 9pnet_virtio 9p overlay; do must modprobe $module; done
    mkdir -p /share /debian /tmp/upper /tmp/work
    must mount -t 9p -o ro,trans=virtio,cache=loose,msize=262144 debian /share
    must mount -t overlay -o lowerdir=/share,upperdir=/tmp/upper,workdir=/tmp/work overlay /debian
    for dir in dev proc; do must mount --bind /$dir /debian/$dir; done
    for dir in $on_volume; do
        mkdir -p "/mnt/var/$dir"
        must mount --bind "/mnt/var/$dir" "/debian/var/$dir"
    done
    mkdir -p /debian/run/mysqld /debian/run/asterisk /mnt/var/spool/asterisk/monitor /mnt/var/log/asterisk/cdr-csv /etc
    hostname localhost
    echo '127.0.0.1 localhost' | tee /etc/hosts > /debian/etc/hosts
}

start_servers() {
    chroot /debian /usr/sbin/mariadbd --no-defaults --user=root --datadir=/var/lib/mysql --socket=/run/mysqld/mysqld.sock \
        --skip-networking --skip-grant-tables --innodb-log-file-size=8M --innodb-buffer-pool-size=32M \
        --loose-innodb-buffer-pool-size-max=32M --key-buffer-size=1M --aria-pagecache-buffer-size=1M > /tmp/mariadb.log 2>&1 &
    servers=$!
    within 60 grep 'ready for connections' /tmp/mariadb.log
    must sql "$(grep -v asterisk@ /race/cdr.sql)"
    cp /race/etc/* /debian/etc/asterisk
    cp /race/odbc.ini /debian/etc
    { echo '[modules]'; for module in $asterisk_modules; do echo "load => $module.so"; done; } > /debian/etc/asterisk/modules.conf
    chroot /debian /usr/sbin/asterisk -f > /tmp/asterisk.log 2>&1 &
    servers="$servers $!"
    within 60 test -S /debian/run/asterisk/asterisk.ctl
    within 60 chroot /debian /usr/sbin/asterisk -rx 'core waitfullybooted'
    # "replctl auto-failover" syncs each second, so all sides do.
    load syncs /mnt &
    servers="$servers $!"
}

row_call() {
    start_database 64 instant instant instant
    mount_debian
    start_servers
    head -c 8000 /dev/urandom > /tmp/speech.ulaw
    sed 's/\[label\]/[pid]-[call_number]/; s/tag=\[pid\]/&-[call_number]/' /race/call.xml > /tmp/call.xml
    # shellcheck disable=SC2016
    dial='cd /tmp; [ $0 = 0 ] || exec sipp -sf call.xml -i 127.0.0.1 -p 5071 -mp 20000 -s 700 -d 1000 -r 10 -m $0 -l 1000 -recv_timeout 4000 -nostdin 127.0.0.1 > sipp.log 2>&1'
    must sh -c "$dial" 5
    settle
    count call 20 100 sh -c "$dial"
    must [ "$(sql 'select count(*) from asteriskcdrdb.cdr')" = 105 ]
    must [ "$(find /mnt/var/spool/asterisk/monitor -type f -size +4k | wc -l)" = 105 ]
    for pid in $servers; do kill -KILL "$pid"; done
    for dir in $on_volume; do within 10 umount "/debian/var/$dir"; done
}
