# shellcheck shell=bash disable=SC2154
# Chromium for the tests of the web page, driven by web.py. Source this file after lib.sh.

need_browser() {
    need /usr/bin/python3 chromium chromedriver
    /usr/bin/python3 -c 'import selenium' 2> /dev/null || skip "no selenium for Python"
}

# start_browser exec|exec_outside [ADDRESS]: the browser reaches only loopback, and that address as
# pbx.example.com
start_browser() {
    coproc BROWSER { "$1" /usr/bin/python3 "$here/web.py" "$T/profile" "${@:2}" 2>> "$T/browser.log"; }
    at_end "exec {BROWSER[1]}>&-; wait $BROWSER_PID"
    answered "the browser starts"
}
answered() {
    local answer='no answer'
    IFS= read -r -t 300 answer <&"${BROWSER[0]}"
    [ "$answer" = ok ] || die "$1: $answer"
}

# browser COMMAND WORD...: sends a command to web.py, and fails the test unless it succeeds
browser() {
    local IFS=$'\t'
    printf '%s\n' "$*" >&"${BROWSER[1]}"
    answered "$*"
}
# shot NAME WIDTH HEIGHT [THEME]: checks the layout, and saves a screenshot in $shots
shot() { browser shot "$shots/$1.png" "$2" "$3" "${4:-light}"; }
