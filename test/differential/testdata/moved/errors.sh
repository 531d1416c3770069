# An error tracker, whose one script both installs and upgrades.
compose <<'END'
services:
  migrate: {<<: *box, image: $IMAGE, command: sh -c "store add migrated to $$(store version)", volumes: ["data:/owned"]}
  web: {<<: *box, image: $IMAGE, depends_on: {migrate: {condition: service_completed_successfully}}, volumes: ["data:/owned"]}
volumes: {data: {}}
END
cat >install.sh <<'END'
test "$(docker compose version --short | cut -d. -f1)" -ge 2
dc='docker compose --ansi never --env-file .env'
$dc down --remove-orphans
$dc pull -q --ignore-pull-failures
$dc run --rm --no-deps web store add checked
$dc up -d
END
touch .env
up && execute web store add before && eval "$MOVE" >&2 || exit
execute web sh -c 'echo after | store load'

script 'errors, install' 'outcome web' <install.sh
publish 2
script 'errors, upgrade' 'outcome web' <install.sh

script 'errors, backup' 'cat saved' <<'END'
docker compose run --rm -T --no-deps web store dump >saved
END

execute web store add lost
script 'errors, restore' 'outcome web' <<'END'
docker compose run --rm -T --no-deps web store load <saved
docker compose up migrate
END
