# Prepares the directories app and wiki, from which each release is built, and builds the images that stand in for those
# of a registry. $1 is the program shop, and $2 the directory of Debian's PostgreSQL.
shop=$1 postgres=$2
umask 022

mkdir app
cp "$shop" app/shop
: >app/release
printf 'FROM scratch\nCOPY shop /\nCOPY release /\n' >app/Dockerfile
buildah build --quiet --layers --format=docker --tag localhost/tools:1 app

mkdir -p wiki/root
cp -RL --parents /usr/bin/sqlite3 $(ldd /usr/bin/sqlite3 | grep -o '/[^ ]* ') wiki/root
cp "$shop" wiki/root/shop
printf 'FROM scratch\nCOPY root /\nCOPY release /\n' >wiki/Dockerfile

mkdir -p postgres/root/bin postgres/root/etc postgres/root/var/lib postgres/root/var/run postgres/own/postgresql
cd postgres
programs=$(for name in bin/postgres bin/initdb bin/pg_isready lib/plpgsql.so lib/dict_snowball.so; do echo "$postgres/$name"; done)
libraries=$(ldd $programs | grep -o '/[^ ]* ' | sort -u)
cp -RL --parents $programs $libraries "/usr/share/postgresql/${postgres##*/}" /usr/share/zoneinfo/UTC root
cp "$(command -v busybox)" root/bin/sh
echo 'postgres:x:999:999::/:/bin/sh' >root/etc/passwd

cat >root/start <<'END'
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	initdb --no-locale --auth=trust --wal-segsize=1
fi
exec postgres -c 'listen_addresses=*' -c hba_file=/etc/hba.conf -c jit=off
END
echo 'host all all all trust' >root/etc/hba.conf

cat >Dockerfile <<END
FROM scratch
COPY root /
COPY --chown=999:999 own /var/lib
COPY --chown=999:999 own /var/run
ENV PATH=/bin:$postgres/bin PGDATA=/var/lib/postgresql/data TZ=UTC
USER 999:999
STOPSIGNAL SIGINT
CMD ["sh", "-e", "/start"]
END
buildah build --quiet --format=docker --tag localhost/postgres:1 .
