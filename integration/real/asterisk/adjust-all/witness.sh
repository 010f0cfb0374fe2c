# shellcheck shell=bash disable=SC2154,SC2034
# A witness that runs repld gets the config, the program for alerts, and a new secret.
spoils_site
add_pbx_c 'role = "witness"' '[notify]' 'command = "/usr/local/sbin/notify"'
run "$active" "install /bin/true /usr/local/sbin/notify && replctl drop pbx-w"
power_off pbx-w
run "$active" "perl -0pi -e 's/\[\[node\]\]\nname *= \"pbx-w\"\n(.+\n)*//' $file && replctl adjust --all --yes"
find_roles
run "$active" "printf '[scrub]\nevery = \"1d\"\n' >> $file && replctl adjust --all && replctl certs roll --all && replctl certs roll --finish --all"
have_the_config "$standby" pbx-c
run pbx-c "/usr/local/sbin/notify && ! systemctl is-enabled replicator-failover@pbx"
find_roles
