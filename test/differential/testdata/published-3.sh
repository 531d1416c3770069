. "${BASH_SOURCE%/*}/published.bash"
lines 36 <<'END'
-p $project -f compose.yaml up -d
-p $project exec web echo --site name
-f compose.yaml -f extra.yaml config
--project-name $project -f $PWD/compose.yaml pull
--project-name $project -f $PWD/compose.yaml down
--project-name $project --env-file $PWD/other.env -f compose.yaml up -d

up -d
up &
pull

up -d
-f compose.yaml -f extra.yaml up &
-f compose.yaml -f extra.yaml -f extra.yaml up -d
exec web /bin/sh < script
logs -t -f web &

exec -u app web id -un
restart web proxy
ps -q db
exec -T db echo -uuser -ppassword > out; cat out
down -v --rmi all --remove-orphans
END
