# shellcheck shell=bash disable=SC2154,SC2034
# "files take" refuses a link and a locked file before its first change, and survives a kill at each step.
dir=/etc/asterisk/own
# killed_at TEXT ARGUMENTS: kills "replctl files ARGUMENTS" on the standby when a step with that text begins
killed_at() { run "$standby" "exec 7< <(exec replctl files $2); grep -m 1 '^\[.*$1' <&7 && { kill -KILL \$! || :; }"; }

both "install -d -o asterisk $dir"
as "$standby" asterisk "printf '[a]\nx = 1\n\n[b]\ny = 1\n' | tee $dir/{link,locked,one,two}"
run "$standby" "replctl files take $dir"
run "$active" "cd $dir && chown root: link && chmod 600 link && echo secret | tee -a link one two && chattr +i locked"
as "$standby" asterisk "cd $dir && sed -i '1i ; first' * && ln -sf \"\$(cat link)\"\$'\n' link"
run "$standby" "grep 'now a link' <(replctl files edits)"
on "$standby" "replctl files take --facts $dir" > "$T/facts.json" || die "no facts"
[ -z "${REFRESH:-}" ] || cp "$T/facts.json" "$tools/manager/protect/src/files/edits/facts.json"
diff -I '"host"' "$tools/manager/protect/src/files/edits/facts.json" "$T/facts.json" || die "the recorded facts are old: set REFRESH=1"

fails "$standby" "nothing was changed.*it is a link.*chattr has locked" "replctl files take $dir/{link,locked}"
run "$standby" "replctl files take --dry-run $dir/one && replctl files drop --dry-run $dir"
run "$active" "! grep -r first $dir"
killed_at own/one "take $dir/one"
# This ssh kills the command when the service has the change, but its report has not ended.
run "$standby" "install -D /dev/stdin killer/ssh" << 'END'
#!/bin/bash
/usr/bin/ssh "$@" || exit
[[ $* != *--stdin* || $* == *--dry-run* ]] || kill -KILL "$victim"
END
fails "$standby" "give the change" "PATH=\$PWD/killer:\$PATH bash -c 'victim=\$\$ exec replctl files take $dir/two'"
run "$standby" "rm -r killer"
run "$active" "chattr -i $dir/locked"
fails "$standby" "it is a link" "replctl files take $dir"
run "$active" "cd $dir && [ ! -L link ] && [ \"\$(grep -hc first * | xargs) \$(grep -hc secret * | xargs)\" = '0 1 1 1 1 0 1 1' ]"

# A list has room for 20 edits, but each one can be taken.
run "$standby" "echo text | tee $dir/{10..39}"
run "$standby" "replctl files take $dir/{10..19}"
run "$active" "ls $dir/{10..19}"
killed_at "stop reporting" "drop $dir"
run "$standby" "replctl files drop $dir && grep 'no unused change' <(replctl files edits) && ls $dir/39"
both "rm -r $dir"
