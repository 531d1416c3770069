# After github.com/cappella-mosaico/docker.
id=$(docker ps -qf name=shop_db)
docker exec "$id" sh -c 'tar -cf /backup.tar data' && docker cp "$id:backup.tar" "$out/copy.tar"
describe "$out/copy.tar"
docker compose cp db:/data/rows "$out/rows" && is_current <"$out/rows"
docker cp "$id:/data" - >"$out/stream.tar" && describe "$out/stream.tar"
