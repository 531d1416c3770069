# Edits of files that are mounted read-only. They reach the container only on a host.
compose <<'END'
services:
  proxy: {<<: *box, image: $IMAGE, volumes: ["data:/owned", "./conf:/conf:ro", "./certificates:/certificates:ro"]}
volumes: {data: {}}
END
mkdir conf certificates
echo old | tee conf/site.conf >certificates/site
begin proxy

echo edited >conf/site.conf
see 'an edit of a mounted file before the next apply' 'execute proxy cat /conf/site.conf'

script 'a script that renews a certificate' 'execute proxy cat /certificates/site' <<'END'
echo new >certificates/site
docker compose exec -T proxy true
docker compose restart proxy
END
