# Whole published scripts for upgrades, restores and watchdogs, with our own names and programs. The data is in a named volume.
compose <<'END'
services:
  db:
    <<: *box
    command: sh -c "echo >>/tmp/starts; echo start $$(wc -l </tmp/starts); rm -f /tmp/sick; sleep 1000"
    healthcheck: {test: test ! -e /tmp/sick, interval: 1s, retries: 2}
    volumes: ["data:/owned"]
  my_app: {<<: *box, depends_on: {db: {condition: service_healthy}}, environment: [VERSION], volumes: ["data:/owned"]}
  once: {<<: *box, command: sh -c "exit 3", restart: "no", profiles: [other]}
  typo: {<<: *box, command: no-such-program, profiles: [other]}
volumes: {data: {}}
END
outcome() { $COMPOSE ps --services | sort; execute my_app sh -c 'echo version $VERSION; cat /owned/rows'; }

script 'a script that stops, pulls and starts, on a new server' outcome <<'END'
$COMPOSE stop
$COMPOSE down
$COMPOSE pull --ignore-pull-failures
$COMPOSE up -d --build
$COMPOSE exec my_app sh -c 'echo first >/owned/rows'
END

script 'a script that recreates, and then migrates' outcome <<'END'
echo VERSION=2 >.env
$COMPOSE up --build --force-recreate --remove-orphans -d
$COMPOSE run --rm my_app sh -c 'echo migrated to $VERSION >>/owned/rows'
END

script 'a script that migrates while the site is down' outcome <<'END'
dc="$COMPOSE --ansi never --project-directory $PWD --env-file $PWD/.env"
echo VERSION=3 >.env
cd /
test -n "$($COMPOSE version --short)"
$dc down --remove-orphans
$dc run --pull=never --rm --entrypoint 'sh -c' my_app 'echo migrated to $VERSION >>/owned/rows'
$dc up --wait
END

script 'a script that dumps and restores through standard input' outcome <<'END'
$COMPOSE exec -T db cat /owned/rows | gzip >dump.gz
$COMPOSE stop $($COMPOSE ps --services | grep -v db)
$COMPOSE up -d db
until $COMPOSE exec db true; do sleep 1; done
$COMPOSE exec -T db rm /owned/rows
gunzip <dump.gz | $COMPOSE exec -T db sh -c 'cat >/owned/rows'
$COMPOSE start
END

execute db touch /tmp/sick
await '$COMPOSE ps | grep unhealthy'
control stop my_app
script 'a watchdog script' 'outcome; logs db' <<'END'
if $COMPOSE ps db | grep -q unhealthy; then
	$COMPOSE restart db
	until $COMPOSE ps --format json db | grep -q '"Health":"healthy"'; do sleep 1; done
fi
for service in db my_app; do
	$COMPOSE ps | grep $service | grep -q Up || $COMPOSE restart $service
done
END

control stop
see 'logs --tail of a stopped container' '$COMPOSE logs --no-log-prefix --tail 1 db'
control start
see 'logs --tail across restarts' '$COMPOSE logs --no-log-prefix --tail 2 db'
see 'run with an empty entrypoint' 'run --entrypoint "" my_app echo alone'
can 'exec -e of a variable that is not set' 'execute -e ABSENT my_app env | grep ABSENT='
can 'cp of a directory with the setgid bit' '$COMPOSE cp db:/seed fetched && test -g fetched/sub'
can 'logs -f ends with its container' 'timeout 60 $COMPOSE logs -f db >followed & await "grep start followed"; control stop; wait $!'
can 'start of a service whose dependency is stopped' 'control start my_app'

up once
await '$COMPOSE ps -a | grep "Exited (3)"'
see 'ps of an exited container' '$COMPOSE ps | grep -c once; $COMPOSE ps --services --status exited once'
can 'up with a missing program' 'up typo'

echo 'services: {tool: {image: "${IMAGES}box", stop_signal: SIGKILL, command: sh -c "echo later; sleep 1000"}}' >tools.yaml
up
timeout 180 $COMPOSE -p $project logs -f >followed &
await 'grep start followed'
control -f tools.yaml up -d
can 'logs -f shows a service that is created later' 'await "grep later followed"'
kill $!
control -f tools.yaml down
see 'down with another file' '$COMPOSE ps --services --status running | sort'

control down
can 'logs after down' 'logs db | grep start'
can 'ps -a after down' '$COMPOSE ps -a | grep my_app'
up
see 'logs after down and up' 'logs db'
