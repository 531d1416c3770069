# After github.com/koenekelschot/Docker.
docker-compose down
tar -cf "$out/all.tar" ./files
docker-compose up -d
describe "$out/all.tar"
