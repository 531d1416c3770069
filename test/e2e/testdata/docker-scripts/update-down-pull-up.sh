# After github.com/rafsaf/Tribal-Wars-Planer.
docker image prune --force >/dev/null
docker-compose down
docker-compose pull db web && docker-compose up -d
is_updated
