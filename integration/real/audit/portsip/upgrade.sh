# shellcheck shell=bash disable=SC2154
# Nothing starts during a long migration, and the next host runs the whole new version. The slow
# containers leave the database time for a clean stop.
run "$active" "touch $data/hold && systemd-run -u upgrade -E HOME sh -c '$script upgrade $image:3 && touch /run/upgraded'"
wait_for 30 "the migration begins" on "$active" "test -e $data/migrates"
# A project that stays down is otherwise started after 130 s.
end=$((SECONDS + 145))
while [ $SECONDS -lt $end ]; do
    runs "database initdt" || die "the migration was disturbed"
    sleep 5
done
run "$active" "grep -q media6 $record && ! grep init.yml $record && rm $data/hold"
wait_for 30 "the upgrade ends" on "$active" "test -e /run/upgraded"
warns "pbx:3"
run "$standby" "docker pull $image:3"
serves "$active"
move_to "$standby"
answers_with 3 || die "the next host runs the old version"
run "$standby" "grep -x 3 $data/version && grep pbx:3 /opt/portsip/pbx/.configure_pbx"
run "$standby" "tail -n 2 /var/lib/portsip/postgresql/runs | xargs | grep -x 'stop start'"
