# After github.com/fjelltopp/dhis2-dockerisation, util/create_db_backup.sh, without its terminal.
docker exec -i shop_db sh -c 'cat /data/rows >/dump'
docker cp shop_db:/dump "$out"
docker exec -i shop_db rm /dump
is_current <"$out/dump"
