# shellcheck shell=bash disable=SC2154
# FusionPBX's cache never expires, so no start may find a host's old one. The server is a stand-in
# that notes the settings which it would load.
spoils_site
cache=/var/cache/fusionpbx conf=/etc/freeswitch
cat > "$T/freeswitch.service" << END
[Service]
User=www-data
ExecStartPre=/bin/sleep 10
ExecStartPost=/bin/sh -c '[ -e $cache/sofia ] || cp $conf/database $cache/sofia; cat $cache/sofia $conf/vars.xml > /tmp/loaded'
ExecStart=/bin/sleep infinity
END
variables="echo '<X-PRE-PROCESS cmd=\"set\" data=\"a=1\" />' > $conf/vars.xml"
# has_loaded HOST TRUNK
has_loaded() { run "$1" "grep -x $2 /tmp/loaded && grep -F local_ip_v4=$address /tmp/loaded"; }

for n in pbx-a pbx-b; do put $n $units -m644 "$T/freeswitch.service"; done
both "mkdir -p /etc/fusionpbx $conf/autoload_configs && install -do www-data $cache && echo none > $cache/sofia &&
    printf 'cache.method = file\ncache.location = $cache\ndatabase.0.password = %s\n' \$HOSTNAME > /etc/fusionpbx/config.conf"
run pbx-a "systemctl disable --now asterisk && echo first > $conf/database && $variables && cd $conf/autoload_configs &&
    echo '<settings></settings>' > switch.conf.xml && echo '<global_settings></global_settings>' > sofia.conf.xml"
options="--omit asterisk --probe none"
plans "$options" "freeswitch.service sleeps for 10 s" "set auto-restart to false in FusionPBX"
both "sed -i '/sleep 10/d' $units/freeswitch.service && systemctl daemon-reload"
protect_both "$options"

move_to pbx-b
has_loaded pbx-b first
run pbx-b "grep 'password = pbx-a' /etc/fusionpbx/config.conf"
# The web interface clears only its own host's cache, and writes vars.xml anew.
run pbx-b "echo second > $conf/database && rm $cache/sofia && $variables"
move_to pbx-a
has_loaded pbx-a second
