# An automation tool, which exports its data to a file in its container.
compose <<'END'
services:
  editor: {<<: *box, image: $IMAGE, container_name: workflows, volumes: ["data:/owned"]}
volumes: {data: {external: true, name: workflows_storage}}
END
docker volume create workflows_storage >&2
begin editor

script 'workflows, install' 'outcome editor' <<'END'
docker compose up -d
END

publish 2
script 'workflows, upgrade' 'outcome editor' <<'END'
docker compose pull
docker compose down
docker compose up -d
END

docker pull ${IMAGES}store:1 >&2
docker tag ${IMAGES}store:1 $IMAGE
docker save -o offline.tar $IMAGE
control pull
script 'workflows, an offline downgrade' 'outcome editor' <<'END'
docker load -i offline.tar
docker compose up -d
END

script 'workflows, backup' 'cat exported' <<'END'
echo 'not for the container' | { docker exec -u 1000 workflows sh -c 'store dump >/tmp/all; cat >>/tmp/all'; cat >exported; }
docker cp workflows:tmp/all all
cat all >>exported
END

execute editor store add lost
script 'workflows, restore' 'outcome editor' <<'END'
docker cp all workflows:/tmp/imported
docker exec workflows sh -c 'store load </tmp/imported'
END
