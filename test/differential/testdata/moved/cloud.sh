# A file server, whose image is built on top of the published one.
compose <<'END'
services:
  app: {build: ., stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}, volumes: ["html:/owned"]}
volumes: {html: {}}
END
printf 'FROM %s\nENV EXTRA=1\n' $IMAGE >Dockerfile
export DOCKER_BUILDKIT=0
begin app

script 'cloud, install' 'outcome app' <<'END'
docker compose up -d
docker exec cloud-app-1 store add installed
END

publish 2
script 'cloud, upgrade' 'outcome app' <<'END'
docker compose build --pull
docker compose up -d
END

script 'cloud, an upgrade with docker build' 'execute app env | grep EXTRA' <<'END'
sed -i s/EXTRA=1/EXTRA=2/ Dockerfile
docker build -t $(docker compose config --images) .
docker compose up -d
END

script 'cloud, backup' 'tar -xOf saved.tar' <<'END'
docker run --rm --volumes-from cloud-app-1 $IMAGE tar -C /owned -c rows >saved.tar
END

script 'cloud, restore' 'outcome app' <<'END'
echo restored | docker exec -i $(docker compose ps -q app) store load
END
