# Lines from maintenance scripts, whose effect depends on what has happened before.
compose <<'END'
services:
  db: {<<: *box, environment: ["VERSION=${VERSION:-1}"], volumes: ["data:/owned"]}
  app: {<<: *box, depends_on: [db]}
  migrate: {<<: *box, command: sh -c "echo >>/owned/runs", volumes: ["data:/owned"], profiles: [other]}
  tool: {<<: *box, depends_on: {migrate: {condition: service_completed_successfully}}, profiles: [other]}
  sick: {<<: *box, healthcheck: {test: "false", interval: 1s, retries: 2}, profiles: [other]}
volumes: {data: {}}
END
running() { $COMPOSE ps --services | sort; }
up

execute app sh -c '(sleep 2; touch /tmp/late) >/dev/null 2>&1 &' </dev/null
can 'a background process outlives exec' 'await "execute app test -e /tmp/late"'
see 'exec opens its streams by name' 'echo rows | execute -u 33 app sh -c "cat /dev/stdin >/dev/stdout && : >/dev/stderr"; echo $?'

install -D -o 1000 -g 33 -m 600 /dev/null saved/file
chown 70 saved
see 'owners after cp into a container' 'control cp saved app:/tmp; execute app stat -c %u:%g /tmp/saved /tmp/saved/file'

see 'messages of run about an unchanged dependency' 'run app true 2>&1 | grep -c warning'
see 'run repeats a completed dependency' 'run tool true; run tool true; execute db grep -c "" /owned/runs'
see 'run after an edit of a dependency' 'VERSION=2 run app true; execute db sh -c "echo \$VERSION"'

before=$($COMPOSE ps -q db)
can 'ps -q changes with the container' 'up --force-recreate db; test $before != $($COMPOSE ps -q db)'
can 'restart of a service whose dependency is stopped' 'control stop; control restart app'
can 'a check that has never passed becomes unhealthy' 'up sick; await "$COMPOSE ps sick | grep -F \(unhealthy"'

down
see 'restart after down' 'control restart; echo $?; running'
see 'start after down' 'control start; echo $?; running'
see 'start of a named service after down' 'control start db; running'
up db
see 'restart after down and up of one service' 'control restart; echo $?; running'
see 'stop and start after down and up of one service' 'control stop; control start; echo $?; running'
