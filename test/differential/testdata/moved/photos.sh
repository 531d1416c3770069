# A photo library, whose containers have fixed names.
compose <<'END'
services:
  server: {<<: *box, image: $IMAGE, container_name: photos_server, depends_on: [database]}
  database: {<<: *box, image: $IMAGE, container_name: photos_postgres, volumes: ["data:/owned"]}
volumes: {data: {}}
END
begin database

script 'photos, install' 'outcome database' <<'END'
docker compose up -d
docker exec photos_server store version
END

publish 2
script 'photos, upgrade' 'outcome database; docker exec photos_server store version; docker run --rm $IMAGE store version' <<'END'
docker compose pull && docker compose up -d
END

script 'photos, backup' 'gunzip <dump.gz | od -c' <<'END'
docker exec -t photos_postgres store dump | gzip >dump.gz
END

execute database store add lost
script 'photos, restore' 'outcome database' <<'END'
docker compose down -v
docker compose pull
docker compose create
docker start photos_postgres
gunzip <dump.gz | tr -d '\r' | docker exec -i photos_postgres store load
docker compose up -d
END
