# A nightly job that gives its database more time than the Compose file does.
docker compose stop -t 30
tar -cf "$out/data.tar" -C "$(docker volume inspect -f '{{.Mountpoint}}' shop_data)" .
docker compose start
describe "$out/data.tar"
