# After github.com/kimumusan/collabotools-docker, backup.sh.
docker-compose stop
docker run --rm -v shop_data:/target/data/ -v "/$PWD/files:/target/files/" -v "/$out:/backup/" -i "$box" tar -cf //backup/all.tar -C / target
docker-compose start
describe "$out/all.tar"
