# After github.com/offsoc/kolab, bin/backup.sh.
docker-compose stop
for volume in $(docker volume ls -f name=shop | awk 'NR > 1 { print $2 }'); do
	docker run --rm -v "$volume:/volume" -v "$out:/backup" "$box" tar -cf "/backup/$volume.tar" -C /volume .
done
docker-compose start
describe "$out/shop_data.tar"
