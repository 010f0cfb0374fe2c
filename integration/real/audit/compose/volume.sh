# shellcheck shell=bash disable=SC2154,SC2034
# A new volume and a new bound directory are findings until they are replicated.
run "$active" "sed -i 's/^volumes:/&\n  faxes:/' $project"
adds_service << 'END'
  fax:
    image: localhost/phone:${TAG}
    command: /serve 7004
    ports: ["7004:7004"]
    volumes: ["faxes:/data", "./spool:/spool"]
END
stores 7004 page
for dir in /var/lib/docker/volumes/pbx_faxes /opt/pbx/spool; do
    warns "has $dir mounted, which is not replicated"
    run "$active" "sed -i 's|^directories = \[|&\"$dir\",|' $file"
done
run "$active" "replctl adjust --all --yes"
serves "$active"
moves
await_note 7004 page
run "$active" "sed -i '/^  fax:/,\$d' $project && $compose up -d --remove-orphans"
