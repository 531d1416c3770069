# After github.com/Gibdos/compose_collection.
cd /
/usr/bin/docker-compose -f /srv/shop/compose.yaml --project-directory /srv/shop down
tar -cf "$out/data.tar" -C /srv/docker/volumes shop_data/_data
/usr/bin/docker-compose -f /srv/shop/compose.yaml --project-directory /srv/shop up -d
describe "$out/data.tar"
