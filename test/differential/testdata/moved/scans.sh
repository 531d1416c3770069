# A document archive that takes scans from a directory of the project, and exports to another.
compose <<'END'
services:
  webserver: {<<: *box, image: $IMAGE, volumes: ["data:/owned", "./consume:/consume", "./export:/export"]}
volumes: {data: {}}
END
mkdir consume export
begin webserver

script 'scans, drop a file' 'outcome webserver; ls consume' <<'END'
echo invoice >consume/scan.pdf
docker compose exec -T webserver sh -c 'store add "$(cat /consume/scan.pdf)"; rm /consume/scan.pdf'
END

script 'scans, backup' 'cat mirror/rows' <<'END'
docker compose exec -T webserver sh -c 'store dump >/export/rows'
cp -a export mirror
END

execute webserver sh -c 'store add lost; rm /export/rows'
script 'scans, restore' 'outcome webserver' <<'END'
cp -a mirror/. export
docker compose run --rm webserver sh -c 'store load </export/rows'
END
