# shellcheck shell=bash disable=SC2154,SC2034
# The cluster of docs/guides/pacemaker.md. Corosync and Pacemaker run before the installation, and stay.
. "$here/pacemaker/managed-site.sh"
# The site would copy the programs to its $hosts.
boot_without_product() {
    local hosts=()
    boot_machines
}
boot_without_product
start_corosync
take_stock "${hosts[@]}"

for n in "${hosts[@]}"; do install_package "$n"; done
create_disk
configure
settle
has_changed "$active" file mount address route unit priority pacemaker

removal_step "$standby" pacemaker
for n in "${hosts[@]}"; do removal_step "$n" remove; done
only_listed_remains "${hosts[@]}"
