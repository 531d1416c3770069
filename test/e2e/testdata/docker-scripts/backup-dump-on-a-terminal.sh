# After github.com/badhitman/DesignerApp.
docker exec -t shop_db cat /data/rows | gzip >"$out/dump.gz"
zcat "$out/dump.gz" | is_current
