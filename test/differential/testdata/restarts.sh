# Restart policies and health checks. Each run of a service logs one line.
compose <<'END'
services:
  finishes: {<<: *box, command: sh -c "echo >>/tmp/runs; echo run $$(wc -l </tmp/runs)"}
  fails: {<<: *box, command: &fail sh -c "echo run; test -e /tmp/failed && exec sleep 1000; touch /tmp/failed; exit 1"}
  serves: {<<: *box, command: *fail, expose: [80]}
  never: {<<: *box, command: *fail, restart: "no"}
  retries: {<<: *box, command: *fail, restart: on-failure}
  policy: {<<: *box, command: *fail, deploy: {restart_policy: {condition: on-failure}}}
  always: {<<: *box, command: sh -c "echo run; test -e /tmp/ran && exec sleep 1000; touch /tmp/ran", restart: always}
  sick:
    <<: *box
    restart: always
    command: sh -c "echo run; exec httpd -f -h /www"
    healthcheck: {test: "if test -e /tmp/sick; then echo >>/tmp/sick; false; fi", interval: 1s, retries: 1}
END
up
runs() { logs "$1" | grep -c run; }

for service in retries policy always; do
	await "test \$(runs $service) = 2"
done
[ "$COMPOSE" != colloid ] || await 'test $(runs serves) = 2'
await 'runs finishes && runs fails && runs serves && runs never && execute sick touch /tmp/sick'
await 'test $(execute sick grep -c "" /tmp/sick) -gt 2'

see 'exit 0 without restart' 'runs finishes'
see 'exit 1 without restart' 'runs fails'
see 'exit 1 without restart, with a port' 'runs serves'
see 'exit 1 with restart no' 'runs never'
see 'exit 1 with restart on-failure' 'runs retries'
see 'exit 1 with restart_policy' 'runs policy'
see 'exit 0 with restart always' 'runs always'
see 'an unhealthy service is reachable by name' 'await "execute always wget -qO- http://sick"; execute always wget -qO- http://sick'

control start finishes
can 'start of a service that has finished' 'await "logs finishes | grep \"run 2\""'
