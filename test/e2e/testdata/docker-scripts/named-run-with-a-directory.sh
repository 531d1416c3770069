# After github.com/concosminx/cheatsheets.
docker compose run --rm --no-deps -v /var/backups:/backup db tar -cf /backup/data.tar /data
