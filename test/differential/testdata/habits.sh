# Everyday commands. No case waits for a command's effect, because the command itself must.
compose <<'END'
services:
  app:
    <<: *box
    user: "1000"
    command: sh -c "trap 'echo reloaded' HUP; echo one; echo two; while sleep 0.2; do true; done"
    environment: {PRICE: $$5}
    volumes: ["data:/seed"]
  my_db: {<<: *box, command: sh -c "echo three; sleep 1000", scale: 2}
  setup: {<<: *box, command: echo prepared, profiles: [setup]}
volumes: {data: {}}
END
running() { $COMPOSE ps --services "$@" | sort; }

see 'config --services' '$COMPOSE config --services | sort; $COMPOSE --profile setup config --services | wc -l'
see 'config' '$COMPOSE config app | grep -v image: | LC_ALL=C sort'

up
see 'ps after up' 'running; $COMPOSE ps -q | wc -l'
can 'ls' '$COMPOSE ls -q | grep -x habits'
see 'exec with input and a directory' 'echo input | $COMPOSE exec -w /seed app sh -c "cat; pwd"'
see 'exec in a scaled service' '(for i in "" --index=1 --index=2; do execute $i my_db hostname; done) | uniq -c | cut -c7'
see 'exec with only a project name' 'cd /; $COMPOSE -p habits exec app id -u'
see 'run with a directory' 'run -w /www my_db pwd'

await 'logs app | grep two && test $(logs my_db | wc -l) = 2'
see 'logs of the project' '$COMPOSE -f compose.yaml logs --no-log-prefix -n 1 | sort'
see 'logs of two services' '$COMPOSE logs --no-log-prefix --tail all app my_db | sort'
control kill -s SIGHUP app
can 'kill -s' 'await "logs app | grep reloaded"'
see 'an attached up ends with its container' '$COMPOSE up --no-log-prefix setup | grep -o prepared'

mkdir local fetched
echo new >local/added
control cp local/. app:/seed/sub
control cp app:/seed/sub/. fetched
see 'cp of the contents of a directory' 'ls fetched'

execute app touch /tmp/mark
control stop app
see 'ps after stop' 'running; running -a app'
see 'logs after stop' 'logs app | head -n 1'
control cp local/added app:/seed/late
control restart app
see 'cp while stopped, and restart' 'execute app cat /seed/late /tmp/mark; echo $?'

up --force-recreate app
can 'a file after --force-recreate' 'execute app test -e /tmp/mark'
up --scale my_db=1
see 'up --scale' '$COMPOSE ps -q my_db | wc -l'
control down my_db
see 'down of one service' running
