# shellcheck shell=bash disable=SC2154
# Extracts code blocks from the manual, so that tests run exactly the text that users copy. Source
# this file after lib.sh.

page=$(realpath "$here/../../docs/guides/pacemaker.md")

# block LANGUAGE [NAME]: prints that block of the guide $page
block() {
    awk -v want='```'"$1${2:+ $2}" '$0 == "```" { on = 0 } on { print; found = 1 } $0 == want { on = 1 } END { exit !found }' "$page" ||
        die "${page##*/} has no block ${*}"
}

# Prints an empty CIB.
empty_cib() {
    echo '<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="1" num_updates="0" admin_epoch="0">
        <configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>'
}
