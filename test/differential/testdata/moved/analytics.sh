# A web analytics service, which is upgraded with git, from a directory of scripts.
compose <<'END'
services:
  db: {<<: *box, image: "$IMAGE:v1", volumes: ["db-data:/owned"]}
  analytics: {<<: *box, image: "$IMAGE:v1", depends_on: [db], environment: [BASE_URL]}
volumes: {db-data: {}}
END
publish 1 v1
publish 2 v2
mkdir scripts
settings() { execute analytics sh -c 'echo $BASE_URL $EXTRA'; }
begin db

script 'analytics, install' settings <<'END'
echo BASE_URL=https://analytics.example >>.env
echo 'services: {analytics: {environment: {EXTRA: extra}}}' >compose.override.yaml
docker compose up -d
END

script 'analytics, upgrade' 'outcome db; execute analytics store version; settings' <<'END'
sed -i '/analytics:/s/v1/v2/' compose.yaml
cd scripts
docker compose up -d
END

script 'analytics, backup' 'cat saved' <<'END'
docker compose stop analytics
docker compose exec db sh -c 'store dump >/tmp/saved'
docker compose cp db:/tmp/saved saved
docker compose start analytics
END

execute db store add lost
script 'analytics, restore' 'outcome db' <<'END'
docker compose stop db
docker compose rm -f db
docker volume rm analytics_db-data
docker compose up -d db
docker compose exec -T db store load <saved
END
