# shellcheck shell=bash disable=SC2154
# After a failed migration, the record still has the whole old project.
run "$active" "touch $data/fail && cp $record before.json && ! ($script upgrade $image:2) && rm $data/fail"
runs "" || die "the script has left a container"
run "$active" "systemctl restart replicator-compose@pbx && diff <(grep '\"origin\"' before.json) <(grep '\"origin\"' $record)"
