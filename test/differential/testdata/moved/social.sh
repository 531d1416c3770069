# A social network, which pins its version, and migrates before and after an upgrade.
compose <<'END'
services:
  db: {<<: *box, image: "$IMAGE:v1", volumes: ["data:/owned"]}
  web: {<<: *box, image: "$IMAGE:v1", depends_on: [db], volumes: ["data:/owned"]}
  worker: {<<: *box, image: "$IMAGE:v1", depends_on: [db], scale: 2}
volumes: {data: {}}
END
publish 1 v1
publish 2 v2
begin web

script 'social, install' 'outcome web' <<'END'
docker-compose run --rm web store add schema
docker-compose up -d
END

script 'social, upgrade' 'outcome web; docker exec social-worker-2 store version' <<'END'
sed -i '/web:\|worker:/s/v1/v2/' compose.yaml
docker-compose pull
docker-compose run --rm -e PHASE=early web sh -c 'store add $PHASE $(store version)'
docker-compose up -d
docker-compose run --rm web store add late
END

script 'social, backup' 'cat saved' <<'END'
docker exec social-db-1 store dump >saved
END

execute db store add lost
script 'social, restore' 'outcome web; docker exec social-worker-1 cat /tmp/saved; docker exec social-worker-2 cat /tmp/saved' <<'END'
docker stop social-web-1 $(docker ps -q --filter name=social-worker)
docker exec -i social-db-1 store load <saved
docker-compose start
docker-compose cp saved worker:/tmp/saved
END
