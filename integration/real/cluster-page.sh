# shellcheck shell=bash disable=SC2154
# Extracts code blocks from the manual, so that tests run exactly the text that users copy. Source
# this file after lib.sh.

page=$(realpath "$here/../../docs/guides/pacemaker.md")

# block LANGUAGE [NAME]: prints that block of the guide $page
block() {
    awk -v want='```'"$1${2:+ $2}" '$0 == "```" { on = 0 } on { print; found = 1 } $0 == want { on = 1 } END { exit !found }' "$page" ||
        die "${page##*/} has no block ${*}"
}

# reference_block LANGUAGE [NAME]: prints that block of docs/reference/pacemaker.md
reference_block() { page=$here/../../docs/reference/pacemaker.md block "$@"; }

# guide_without ID...: prints the Pacemaker guide's configuration without these resources
guide_without() {
    block crm | awk -v ids=" $* " '/^(primitive|clone|group) / && index(ids, " " $2 " ") { off = 1 } !off { print } !/\\$/ { off = 0 }'
}

# Prints the commands that the output of replctl check, on stdin, gives for Pacemaker's configuration.
pacemaker_repairs() { sed -n 's/.*: run \(.*\) \[pacemaker-setting\]$/\1/p'; }

# Prints an empty CIB.
empty_cib() {
    echo '<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="1" num_updates="0" admin_epoch="0">
        <configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>'
}
