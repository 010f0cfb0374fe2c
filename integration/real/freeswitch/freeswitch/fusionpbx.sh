# shellcheck shell=bash disable=SC2154
# Beside FusionPBX's config, check asks the server for the SIP settings that protect cannot set.
spoils_site
run "$active" "mkdir /etc/fusionpbx && printf 'cache.method = file\ncache.location = /var/cache/fusionpbx\n' > /etc/fusionpbx/config.conf"
run "$active" "replctl check > checked; grep ' service ' checked && ! grep FusionPBX checked"
run "$active" "cd /etc/freeswitch && sed -i /replctl:/d vars.xml autoload_configs/sofia.conf.xml sip_profiles/internal.xml"
fs reloadxml > /dev/null
run "$active" "replctl check > checked; grep 'can end all calls.*auto-restart' checked && grep 'SIP Profiles (internal)' checked"
[ "$(fs 'global_getvar local_ip_v4')" = "$address" ] || die "a new vars.xml has changed the running server's address"
