# After github.com/slawekgrzegorzewski/sg-server-app, backup_data.sh.
id=$(docker ps -f name=shop_db --quiet)
docker exec "$id" cp /data/rows /files/dump
gzip -c files/dump | zcat | is_current
rm files/dump
