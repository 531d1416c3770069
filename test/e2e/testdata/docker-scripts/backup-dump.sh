# After github.com/Brandography/wp-dev.
docker-compose exec -T -u root db cat /data/rows | gzip -c >"$out/dump.gz"
zcat "$out/dump.gz" | is_current
