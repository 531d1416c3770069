# Dependencies, and the order of starts and stops. The services report to db, which keeps a journal in a volume.
write() {
	compose <<END
x-worker: &worker
  <<: *box
  stop_signal: SIGUSR1
  stop_grace_period: 30s
  entrypoint: [sh, -c, 'date +%s >/tmp/at; trap "sleep 2; tell \$\$0-stop; exit" USR1; tell \$\$0-start; sleep 1000 & wait']
  depends_on: {migrate: {condition: service_completed_successfully}, db: {condition: service_healthy, required: true}}
services:
  db:
    <<: *box
    command: sh -c "sleep 2; date +%s >/tmp/at; echo url:/db-start >>/data/journal; exec httpd -f -vv -h /www 2>>/data/journal"
    healthcheck: {test: pidof httpd, interval: 1s, timeout: 20s, retries: 60, start_period: 1s}
    volumes: ["data:/data"]
  migrate:
    <<: *box
    command: sh -c "sleep 1; tell migrated"
    depends_on: {db: {condition: service_healthy}}
  lone: {<<: *worker, command: lone$1}
  named: {<<: *worker, command: named$1, container_name: scheduler, expose: [80], healthcheck: {disable: true}}
  ordered:
    <<: *worker
    command: ordered$1
    expose: [80]
    healthcheck: {test: [NONE]}
    deploy: {update_config: {order: stop-first, parallelism: 1, delay: 1s, failure_action: rollback}}
  server: {<<: *worker, command: server$1, expose: [80], healthcheck: {test: [CMD, pidof, sleep]}}
volumes: {data: {}}
END
}
journal() { execute db sed -n 's|.*url:/||p' /data/journal | grep -E "$1"; }
awaitStarts() { await "test \$(journal $1-start | wc -l) = 4"; }
startedLater() { test "$(execute lone cat /tmp/at)" -ge "$(execute db cat /tmp/at)"; }
forget() { execute db sh -c ': >/data/journal' </dev/null; }

write 1
up
awaitStarts 1
see 'depends_on with conditions' 'journal "db|migrated|lone"'

forget
write 2
up
awaitStarts 2
await 'journal server1-stop'
see 'update of a worker, with stop_signal and stop_grace_period' 'journal lone'
see 'update of a service with container_name' 'journal named'
see 'update with order stop-first' 'journal ordered'
see 'update of a server' 'journal server'
can 'up repeats an unchanged service that has completed' 'journal migrated'

forget
control stop
control start
awaitStarts 2
see 'order of stop and start' 'journal "db|lone"'
can 'start waits for a healthy dependency' startedLater

forget
down
up
awaitStarts 2
see 'order of down and up' 'journal "db|migrated|lone"'
can 'up waits for a healthy dependency' startedLater
