# A password manager, whose data is copied while its only container is stopped.
compose <<'END'
services:
  passwords: {<<: *box, image: $IMAGE, container_name: passwords, restart: unless-stopped, volumes: ["data:/owned"]}
volumes: {data: {}}
END
begin passwords

script 'passwords, install' 'outcome passwords' <<'END'
docker compose up -d && docker compose logs
docker logs --tail 10 passwords
END

publish 2
script 'passwords, upgrade' 'outcome passwords' <<'END'
docker compose stop
docker pull $IMAGE:latest
docker compose up -d
END

script 'passwords, backup' 'cat saved/rows said' <<'END'
docker stop passwords >said
docker cp passwords:/owned saved
docker start passwords >>said
END

execute passwords store add lost
script 'passwords, restore' 'outcome passwords' <<'END'
docker stop passwords
docker cp saved/rows passwords:/owned/
docker start passwords
END
