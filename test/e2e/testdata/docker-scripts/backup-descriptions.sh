# After github.com/piscue/docker-backup-scripts, backup-container-data.sh.
for name in $(docker ps -q | xargs docker inspect --format='{{.Name}}' | cut -d/ -f2 | sort); do
	docker inspect "$name" >"$out/$name.json"
	grep -m1 '"Name"' "$out/$name.json"
done
docker inspect shop_db blog-web-1 | grep -c '^\['
