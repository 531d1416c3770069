# Whole published scripts for backups, restores and certificates, with our own names and programs. They use bind mounts.
compose <<'END'
services:
  db: {<<: *box, volumes: ["./data:/data", "./backups:/backups"]}
  proxy: {<<: *box, volumes: ["./certificates:/certificates:ro"]}
END
mkdir data backups certificates
echo old | tee data/rows >certificates/site
up
execute db sh -c 'echo new >/data/rows'

script 'a script that archives a data directory' 'tar -xOf data.tar' <<'END'
$COMPOSE stop db
tar -cf data.tar data
$COMPOSE start db
END

script 'a script that dumps into a mounted directory' 'ls backups' <<'END'
$COMPOSE run --rm db tar cf /backups/today.tar -C /data .
END

script 'a script that restores from a mounted directory' 'execute db cat /data/rows' <<'END'
echo saved >backups/latest
$COMPOSE up -d db
$COMPOSE exec db sh -c 'ls -l /backups/latest; cp /backups/latest /data/rows'
END

script 'a script that renews a certificate' 'execute proxy cat /certificates/site' <<'END'
echo new >certificates/site
$COMPOSE exec -T proxy true
$COMPOSE restart proxy
END

script 'a script that resets a data directory' 'execute db ls /data' <<'END'
rm -r data
$COMPOSE down
$COMPOSE up --no-start --build
$COMPOSE restart db
END
