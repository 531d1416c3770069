# A document archive, whose management commands run through Compose.
compose <<'END'
services:
  broker: {<<: *box, image: $IMAGE}
  webserver: {<<: *box, image: $IMAGE, depends_on: [broker], env_file: docker-compose.env, volumes: ["data:/owned", "export:/export"]}
volumes: {data: {}, export: {}}
END
echo OWNER=anna >docker-compose.env
begin webserver

script 'documents, install' 'outcome webserver' <<'END'
docker compose pull
docker compose run --rm webserver sh -c 'store add "user $OWNER"'
docker compose up -d
END

publish 2
script 'documents, upgrade' 'outcome webserver' <<'END'
docker compose down
docker compose pull
docker compose up -d
END

script 'documents, backup' 'cat saved/rows' <<'END'
docker compose exec -T webserver sh -c 'store dump >/export/rows'
docker compose cp webserver:/export saved
END

execute webserver sh -c 'store add lost; rm /export/rows'
script 'documents, restore' 'outcome webserver' <<'END'
docker compose cp saved/. webserver:/export
docker compose exec -T webserver sh -c 'store load </export/rows'
END
