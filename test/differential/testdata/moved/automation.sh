# A home automation server, whose settings are edited in its data directory, and whose backup is an archive of that directory.
compose <<'END'
services:
  home:
    <<: *box
    image: $IMAGE
    container_name: automation
    command: sh -c 'cp /owned/settings /tmp/loaded; exec sleep 1000'
    volumes: ["./config:/owned"]
END
mkdir config
echo metric >config/settings
begin home

script 'automation, edit the settings' 'await "execute home grep imperial /tmp/loaded"; execute home cat /tmp/loaded' <<'END'
sed -i s/metric/imperial/ config/settings
docker restart automation
END

publish 2
script 'automation, backup and upgrade' 'tar -xOf backup.tar.gz config/rows; outcome home' <<'END'
docker compose stop
tar -czf backup.tar.gz config
docker compose pull
docker compose up -d
END

execute home store add lost
script 'automation, restore' 'outcome home' <<'END'
docker compose down
rm -rf config/*
tar -xzf backup.tar.gz
docker compose up -d
END
