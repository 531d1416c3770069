# After github.com/KingPin/hoist.
cd /
label() { docker inspect -f "{{index .Config.Labels \"$2\"}}" "$1"; }
for id in $(docker ps -q); do
	[ "$(label "$id" update)" = nightly ] || continue
	file=$(label "$id" com.docker.compose.project.config_files) service=$(label "$id" com.docker.compose.service)
	docker compose --progress quiet -f "$file" pull "$service"
	docker compose -f "$file" up -d --always-recreate-deps --timeout 5 "$service"
done
is_updated
