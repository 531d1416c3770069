# After github.com/piscue/docker-backup-scripts, backup-volumes.sh.
for name in $(docker inspect --format='{{.Name}}' $(docker ps -q -f name=db) | cut -d/ -f2); do
	docker run --rm --volumes-from "$name" -v "$out:/backup" "$box" tar -cf "/backup/$name.tar" -C / data files
done
describe "$out/shop_db.tar"
tar -tf "$out/shop_db.tar" | grep -E 'rows|upload' | sort
