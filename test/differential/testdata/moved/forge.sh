# A Git server, whose instructions find its container with docker ps.
compose <<'END'
services:
  server: {<<: *box, image: $IMAGE, container_name: forge, volumes: ["data:/owned"]}
volumes: {data: {}}
END
begin server

script 'forge, install' 'outcome server; cat said' <<'END'
docker-compose up -d
docker-compose ps | grep -c '^forge ' >said
docker exec -u 1000 forge id -u >>said
END

publish 2
script 'forge, upgrade' 'outcome server' <<'END'
docker pull $IMAGE
docker-compose down
docker-compose up -d
END

script 'forge, backup' 'cat forge-dump' <<'END'
docker exec -w /tmp $(docker ps -qf 'name=^forge$') sh -c 'store dump >forge-dump'
docker cp $(docker ps -qf 'name=^forge$'):/tmp/forge-dump .
END

execute server store add lost
script 'forge, restore' 'outcome server' <<'END'
docker cp forge-dump forge:/tmp/restored
docker exec --user root forge sh -c 'store load </tmp/restored'
docker restart forge
END
