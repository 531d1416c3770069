# The commands that the other scripts lack.
docker port shop-web-1 80 | head -1
docker compose port web 80
docker top shop-web-1 | grep -c 'httpd -f'
docker compose exec -T app sh -c 'echo $VERSION'
docker rm shop_db || echo "a running container stays"

mkdir "$out/site" && ln -s /etc/hostname "$out/site/link"
docker cp "$out/site" shop_db:/files/ && docker exec shop_db sh -c 'readlink /files/site/link; rm -r /files/site'

docker exec shop-app-1 touch /tmp/exit && docker wait shop-app-1
docker compose rm -sf app
docker compose up -d --no-recreate
