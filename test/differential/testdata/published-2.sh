. "${BASH_SOURCE%/*}/published.bash"
lines 16 <<'END'
exec db echo -c -U user | gzip | gunzip
restart db
logs -f web db proxy &
logs -f --tail=100 web &
start web

up -d
exec web echo admin 'password'
pull
down
logs

build
up --build &
ps
run --rm web echo migrate
run --rm web echo collect --no-input

up setup
build
exec db echo --batch --user name
up -d web proxy
--profile=setup down -v
END
