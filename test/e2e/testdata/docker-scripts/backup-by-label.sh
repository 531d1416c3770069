# After github.com/dphildebrandt/serverr.
containers=$(docker ps -f label=backup.stop --format '{{.Names}}' | sort)
docker stop $containers
tar -cf "$out/all.tar" files
docker start $containers
describe "$out/all.tar"
