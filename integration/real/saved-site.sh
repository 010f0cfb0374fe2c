# shellcheck shell=bash disable=SC2154
# Saves the machines of a site in target/sites, so that later tests only boot them. Source this file
# after machines.sh.

# start_saved_site NAME BUILD FILE...: boots the site that the function BUILD makes from new machines.
# The site is built again when one of the files has changed. A test gets a copy either way, so it
# always begins as after a power cut of all machines.
start_saved_site() {
    local saved=${CARGO_TARGET_DIR:-$here/../../target}/sites/$1${DEBIAN:+-$DEBIAN} machines=() inputs n
    for n in "${!number_of[@]}"; do [ ! -d "$T/$n" ] || machines+=("$n"); done
    inputs=$({ stat -c %y "$T/debian/complete"; cat "$here"/{lib,words,machine*,namespaces,saved-site}.sh "${@:3}"; } | cksum)
    mkdir -p "${saved%/*}"
    # The machines must not inherit the lock.
    {
        flock 9
        grep -qsxF "$inputs" "$saved/inputs" || {
            "$2" 9>&-
            save_machines "$saved" "${machines[@]}" && echo "$inputs" > "$saved/inputs" || die "cannot save the site in $saved"
            say "the site is built and saved"
        }
        load_machines "$saved" "${machines[@]}" || die "cannot copy the saved site; remove $saved"
    } 9> "$saved.lock"
    power_on "${machines[@]}"
}

# save_machines DIRECTORY MACHINE...: switches the machines off, and copies their files
save_machines() {
    local n
    for n in "${@:2}"; do run "$n" '! mountpoint -q /srv/pbx || sync -f /srv/pbx'; done
    for n in "${@:2}"; do freeze_host "$n"; done
    for n in "${@:2}"; do power_off "$n"; done
    rm -rf --one-file-system "$1"
    for n in "${@:2}"; do
        mkdir -p "$1/$n" && cp -a --sparse=always "$T/$n"/{changes,disk} "$1/$n" || return
        # Journal and undo file are mostly zeroes, but repld relies on their reserved space.
        find "$T/$n/disk" -type f -size +1M -printf '%S %s %P\n' | awk '$1 >= 1' > "$1/$n/reserved"
    done
}

# load_machines DIRECTORY MACHINE...
load_machines() {
    local n bytes file
    for n in "${@:2}"; do
        # A disk can be a mount point.
        find "${T:?}/$n"/{changes,disk} -xdev -mindepth 1 -delete && cp -a "$1/$n"/{changes,disk} "$T/$n" || return
        while read -r _ bytes file; do fallocate -l "$bytes" "$T/$n/disk/$file" || return; done < "$1/$n/reserved"
    done
}
