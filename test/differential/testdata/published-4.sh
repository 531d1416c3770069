. "${BASH_SOURCE%/*}/published.bash"
lines 55 <<'END'
pull
up &
exec web /bin/echo createuser
version

exec --user app web id -un
exec -u33 web id -u
build --pull
cp ./dump db:/dmp; $COMPOSE exec db cat /dmp
cp ./data/ web:/www/; $COMPOSE exec web ls /www/data
exec db sh -c "cat < /dmp"

up -d --build --pull always
pull --ignore-buildable
-f compose.yaml -f extra.yaml build
-f compose.yaml -f extra.yaml run setup
stop
logs -n 1000

down
pull
build
exec -T web echo ../export
run --rm web echo reindex

stop web db
rm db
up db -d
cp dump db:saved.bak; $COMPOSE exec db cat /saved.bak
cp db:saved.bak saved.bak; cat saved.bak
END
