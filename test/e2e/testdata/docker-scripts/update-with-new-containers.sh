# After github.com/soumatheusgomes/n8n-setup, without its deletion of the data.
docker-compose stop
docker-compose rm -f
docker-compose ps -aq
docker-compose pull web
docker-compose up --force-recreate --build -d
is_updated
