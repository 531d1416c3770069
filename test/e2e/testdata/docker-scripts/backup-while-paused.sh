# After github.com/sfkpmr/docker-backup-script.
cd /
docker-compose -f /srv/shop/compose.yaml pause && tar -cf "$out/all.tar" -C /srv/shop files
docker ps --filter status=paused --format '{{.Names}}' | sort
docker-compose -f /srv/shop/compose.yaml unpause
describe "$out/all.tar"
