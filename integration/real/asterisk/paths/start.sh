# shellcheck shell=bash disable=SC2154,SC2034
# A network manager removes the address of a cable that is out. The standby still starts, the alert
# about a spare path outlasts a restart, and both paths work when their addresses are back.
await_first_path
own=10.0.0.${number_of[$standby]}
run "$standby" "ip address del $own/24 dev eth0 && systemctl restart repld@pbx replicator-failover@pbx"
has_verdict "$standby" "the cluster survives the loss of any one node.*path-lost"
run "$standby" "replctl restart && ip address add $own/24 dev eth0"
await_first_path

lose_both_ways phones
run "$standby" "systemctl restart repld@pbx replicator-failover@pbx"
reports "$standby" path-lost
repair
