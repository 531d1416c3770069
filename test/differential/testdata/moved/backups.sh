# Whole published scripts for backups and restores, with our own names and programs. They use bind mounts, whose directories are
# live only on a host.
compose <<'END'
services:
  db: {<<: *box, image: $IMAGE, volumes: ["./data:/owned", "./backups:/backups"]}
END
mkdir data backups
begin db

execute db touch /owned/new
can 'writes reach the local directory' 'test -e data/new'
run db touch /owned/job
see 'the local directory after run' 'ls data'

script 'a script that archives a data directory' 'tar -xOf data.tar data/rows' <<'END'
docker compose stop db
tar -cf data.tar data
docker compose start db
END

script 'a script that dumps into a mounted directory' 'ls backups' <<'END'
docker compose run --rm db tar cf /backups/today.tar -C /owned .
END

script 'a script that restores from a mounted directory' 'execute db store dump' <<'END'
echo saved >backups/latest
docker compose up -d db
docker compose exec db sh -c 'ls -l /backups/latest; cp /backups/latest /owned/rows'
END

script 'a script that resets a data directory' 'execute db ls /owned' <<'END'
rm -r data
docker compose down
docker compose up --no-start --build
docker compose restart db
END
