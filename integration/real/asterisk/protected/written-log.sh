# shellcheck shell=bash disable=SC2154
# The database's log has neither holes nor reserved space on the volume, and other files stay sparse.
log_is_written_out "$active"
run "$active" "find $mariadb_data -type f -size +64k -printf '%S\n' | grep '^0\.' > /dev/null"
