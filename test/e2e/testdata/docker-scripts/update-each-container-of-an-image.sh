# After github.com/ComposableFi/composable, docker/dockerimage-autoupdate.sh.
for round in first second; do
	ids=$(docker ps | grep web:release | awk '{ print $1 }')
	docker pull -q "$web" >/dev/null
	for id in $ids; do
		[ "$(docker inspect --format '{{.Image}}' "$id")" != "$(docker inspect --format '{{.Id}}' "$web")" ] || continue
		echo "the $round round updates"
		docker stop "$id" >/dev/null
		docker rm -f "$(docker inspect --format '{{.Name}}' "$id" | tr -d /)"
		docker compose up -d
	done
done
is_updated
