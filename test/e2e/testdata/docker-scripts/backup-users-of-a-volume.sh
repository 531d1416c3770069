# After github.com/dugite-code/volume-backup.
docker ps -a --filter volume=shop_data -q | while read -r id; do docker pause "$id" >/dev/null; done
docker inspect -f '{{.State.Status}} {{.State.Paused}}' shop_db
docker run --rm -v shop_data:/volume "$box" cat /volume/rows | is_current
docker ps --filter volume=shop_data -q | while read -r id; do docker unpause "$id" >/dev/null; done
