# An uptime monitor with a watchdog, whose backups mount its volume.
compose <<'END'
services:
  monitor:
    <<: *box
    image: $IMAGE
    container_name: monitor
    command: sh -c "rm -f /tmp/sick; echo started $$(store version); sleep 1000"
    healthcheck: {test: test ! -e /tmp/sick, interval: 1s, retries: 2}
    volumes: ["data:/owned"]
volumes: {data: {}}
END
begin monitor

script 'monitor, install' 'cat said' <<'END'
docker compose up -d --wait
docker ps --format '{{.Names}}' | grep -x monitor >said
docker inspect -f '{{.State.Running}} {{.State.Status}} {{.State.Health.Status}}' monitor >>said
docker exec monitor touch /tmp/sick
until [ "$(docker inspect --format '{{json .State.Health.Status}}' monitor)" = '"unhealthy"' ]; do sleep 1; done
docker restart monitor >>said
docker stop monitor
docker inspect -f '{{.State.Running}} {{.State.Status}}' monitor >>said
docker ps -aq -f name=^monitor -f status=exited | xargs docker start
END

publish 2
script 'monitor, upgrade' 'outcome monitor; docker logs --since 1h monitor; $COMPOSE logs --no-log-prefix --since 1h' <<'END'
docker compose pull
docker compose up -d --force-recreate
END

script 'monitor, backup' 'tar -xOf saved.tar' <<'END'
docker run --rm -v monitor_data:/data:ro $IMAGE tar -C /data -c rows >saved.tar
END

script 'monitor, restore' 'outcome monitor' <<'END'
echo restored | docker run --rm -i -v monitor_data:/owned $IMAGE store load
END
