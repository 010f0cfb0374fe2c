# shellcheck shell=bash disable=SC2154,SC2034
# After a power cut and after the move back, a call continues, and pickup, hold music and call records
# work. No phone registers again. The host that boots as a standby stays idle, although FusionPBX's
# upgrade has enabled its workers again.
run "$active" "cd /var/www/fusionpbx && php core/upgrade/upgrade.php --services update && systemctl is-enabled xml_cdr"
connect 1000
for round in "lose_power **1004 1050" "move_service *8 1051"; do
    read -r fault code tone <<< "$round"
    upload_music "$tone"
    await_stored_legs 2
    press mark 1000 1001
    $fault
    reports_returned "1 of 1"
    are_recovered 1000
    say "$fault: the audio has returned after $(awk '$1 == 1000 { print $4 }' "$T/phones") s"
    office_works "$code" "$tone"
    mend_site
    [ "$fault" != lose_power ] || standby_is_idle
done
