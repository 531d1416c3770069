. "${BASH_SOURCE%/*}/published.bash"
lines 81 <<'END'
up -d
logs -f &
logs -f proxy &
pull

exec -T db echo rows > ./out; cat out
stop web
exec -T db cat < dump
start web
up -d db

stop web proxy db
exec db echo --clean > out; cat out
start
up db &
exec --user root web /bin/sh < script

run --rm --no-deps -v data:/data -v $PWD:/backup web true
cp db:/www/ ./data/; ls data/www
up -d --wait
build web

up --force-recreate -d
pull
END
