# shellcheck shell=bash disable=SC2154
# A real MySQL 8, in Ubuntu's places, keeps each committed row through a power cut.
spoils_site
from_conda mysqld mysql-server=8 mysql-client=8
conda=$(dirname "$(command -v mysqld)")/..
settings=/etc/mysql/mysql.conf.d/mysqld.cnf
cat > "$T/mysql.service" << 'END'
[Service]
User=mysql
RuntimeDirectory=mysqld
ExecStart=/usr/sbin/mysqld
# This build does not notify systemd.
ExecStartPost=/bin/sh -c 'until [ -S /run/mysqld/mysqld.sock ]; do sleep 0.2; done'
[Install]
WantedBy=multi-user.target
END
both "rm -r /etc/init.d/mariadb $units/{mariadb,mysql}* /usr/sbin/mariadbd /etc/mysql/* /var/lib/mysql/* &&
    mkdir -p /opt/mysql ${settings%/*} && install -d -o mysql -g mysql /var/lib/binlog"
for n in pbx-a pbx-b; do
    tar -cC "$conda" --exclude='*.a' bin/{mysqld,mysql,my_print_defaults} lib share | run $n "tar -xC /opt/mysql" || exit
    run $n "ln -sf /opt/mysql/bin/mysqld /usr/sbin && ln -sf /opt/mysql/bin/{mysql,my_print_defaults} /usr/bin"
    run $n "echo '!includedir ${settings%/*}' > /etc/mysql/my.cnf && cat > $settings" << 'END'
[client]
socket = /run/mysqld/mysqld.sock
[mysqld]
basedir = /opt/mysql
datadir = /var/lib/mysql
log-bin = /var/lib/binlog/bin
socket = /run/mysqld/mysqld.sock
mysqlx-socket = /run/mysqld/mysqlx.sock
bind-address = 127.0.0.1
mysqlx-bind-address = 127.0.0.1
innodb-redo-log-capacity = 8M
END
    put $n $units -m644 "$T/mysql.service"
done
both "systemctl daemon-reload"
run pbx-a "mysqld --initialize-insecure --user=mysql && systemctl enable --now mysql"
run pbx-a "mysql -e \"create database calls; create table calls.cdr (id int primary key);
    install plugin auth_socket soname 'auth_socket.so'; alter user root@localhost identified with auth_socket\""
both "printf '[client]\nuser = debian-sys-maint\npassword = of-%s\n' \$HOSTNAME | install -m 600 /dev/stdin /etc/mysql/debian.cnf"
run pbx-a "mysql -e \"create user 'debian-sys-maint'@localhost identified by 'of-pbx-a'\""
plans "" 'MySQL, Asterisk' 'units = ["mysql.service", "asterisk.service"]' '"/var/lib/mysql",' '"/var/lib/binlog",'
protect_both ""
wait_for 60 "the probe has logged in" on pbx-a "mysql -NBe 'show processlist' | grep 'root.*Sleep' > /dev/null"

run pbx-b "echo 'max-connections = 7' >> $settings"
wait_for 90 "the verdict names the setting" says pbx-a "pbx is degraded*$settings"
run pbx-b "sed -i /^max-connections/d $settings"
run pbx-b "mv /usr/sbin/mysqld mysqld && printf '#!/bin/sh\necho mysqld Ver 5.7.44' | install /dev/stdin /usr/sbin/mysqld &&
    touch /var/lib/dpkg/status"
wait_for 90 "the verdict names the release" says pbx-a "pbx is degraded*mysqld has version 8.*5.7.44 on pbx-b, which cannot open"
run pbx-b "mv mysqld /usr/sbin"
serves pbx-a

# The client prints a row's number after its commit.
(on pbx-a "seq 1000000 | sed 's/.*/insert into cdr values (&); select &;/' | mysql -NB --unbuffered calls" > "$T/committed" 2> /dev/null &)
wait_for 120 "200 rows are committed" grep -qsx 200 "$T/committed"
fail_over
rows=$(tail -n 1 "$T/committed")
run pbx-b "mysql -NBe 'select count(*) from calls.cdr where id <= $rows' | grep -x $rows"
run pbx-b "mysql --defaults-extra-file=/etc/mysql/debian.cnf -e 'select 1'"
say "MySQL $(on pbx-b "mysql -NBe 'select version()'") has all $rows committed rows after the power cut"
