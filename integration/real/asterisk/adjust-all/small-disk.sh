# shellcheck shell=bash disable=SC2154,SC2034
# A standby keeps the undo size that protect has chosen for it. Another size needs a confirmation.
both "rm -f /etc/replicator/pbx.history"
run "$standby" "sed -i '/^\[undo/,/^size/s/^size.*/size = \"32MiB\"/' $file && replctl adjust --confirm pbx"
run "$active" "replctl adjust --all && grep 'undo_size = \"32MiB\"' $file && replctl mark kept"
have_the_config "$standby"
fails "$active" "destroy points of $standby" "sed -i /^undo_size/d $file && replctl adjust --all"
run "$active" "replctl adjust --all --confirm pbx"
