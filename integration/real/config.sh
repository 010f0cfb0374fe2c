# shellcheck shell=bash disable=SC2154
# Prints the config of a test cluster. lib.sh and guest-words.sh source this file.

# By node name: its ADDRESS:PORT, if that is not the one of its host in namespaces.sh, and further keys.
declare -A node_address=() node_keys=()

# print_config JOURNAL VOLUME=SIZE...: prints a config with the nodes of $names. [journal] is the last
# table, and the caller appends all others.
#
#   RESOURCE=NAME       replaces pbx
#   DATA_DIR, RUN_DIR   replace the directories of a real host. "%n" stands for the node's name
#   DEVICES=DIR         journals and stores are DIR/NODE-journal and DIR/NODE-VOLUME
print_config() {
    local n volume
    echo "resource = \"${RESOURCE:-pbx}\""
    for n in "${names[@]}"; do
        node_lines "$n" "${node_address[$n]:-10.0.0.${number_of[$n]}:7789}" ${node_keys[$n]:+"${node_keys[$n]}"}
    done
    for volume in "${@:2}"; do volume_lines "${volume%=*}" "${volume#*=}"; done
    printf '\n[journal]\nsize = "%s"\n' "$1"
    [ -z "${DEVICES:-}" ] || printf 'device = "%s/%%n-journal"\n' "$DEVICES"
}

# node_lines NAME ADDRESS:PORT [LINE...]: prints the table of a node. An empty DATA_DIR leaves out both
# directories, as for a node of repl-witness.
node_lines() {
    printf '\n[[node]]\nname = "%s"\naddress = "%s"\n' "$1" "$2"
    [ -z "${DATA_DIR-default}" ] || printf 'data_dir = "%s"\nrun_dir = "%s"\n' "${DATA_DIR:-/var/lib/replicator/pbx}" "${RUN_DIR:-/run/replicator/pbx}"
    [ $# = 2 ] || printf '%s\n' "${@:3}"
}

# volume_lines NAME SIZE: prints the table of a volume
volume_lines() {
    printf '\n[[volume]]\nname = "%s"\nsize = "%s"\n' "$1" "$2"
    [ -z "${DEVICES:-}" ] || printf 'store = "%s/%%n-%s"\n' "$DEVICES" "$1"
}
