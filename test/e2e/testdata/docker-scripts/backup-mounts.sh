# After github.com/kommetio/bashutils, docker-volume-backup.
for id in $(docker ps -aq); do
	docker container inspect -f '{{range .Mounts}}{{if eq .Type "volume"}}{{.Name}} {{.Destination}}{{println}}{{end}}{{end}}' "$id"
done | while read -r volume target; do
	[ -z "$volume" ] || docker run --rm --volume "$volume:$target" "$box" tar -cf - "$target" >"$out/$volume.tar"
done
describe "$out/shop_data.tar"
docker inspect -f '{{range .Mounts}}{{println .Type .Source .Destination .RW}}{{end}}' shop_db | sort
