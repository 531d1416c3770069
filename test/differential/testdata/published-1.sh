. "${BASH_SOURCE%/*}/published.bash"
lines 1 <<'END'
run web echo init
run -T web cat < dump
run web echo add --depth=1 'https://example.com'
down --remove-orphans
up -d proxy

logs web | grep tick
--profile setup --env-file ./other.env up &
up -d db
exec -t db echo -U user -Fc -f /tmp/dump
exec web /bin/sh -c "echo 'a b' --flag"

-f compose.yaml -f extra.yaml pull
-f compose.yaml -f extra.yaml up -d --remove-orphans
-f compose.yaml -f extra.yaml logs -f --timestamps &
down --remove-orphans --volumes
down web
END
