# Modes, limits, and what a project takes from other files and projects.
mkdir part neighbour
echo included >part/note
echo 'services: {included: {image: "${IMAGES}box", stop_signal: SIGKILL, volumes: ["./note:/note:ro"]}}' >part/compose.yaml

inNeighbour() (cd neighbour && project=neighbour && "$@")
inNeighbour compose <<'END'
services:
  proxy: {<<: *box, command: httpd -f -h /www, networks: [shared]}
networks: {shared: {}}
END
inNeighbour up

compose <<'END'
include: [part/compose.yaml]
services:
  global: {<<: *box, command: sh -c "echo run; sleep 1000", deploy: {mode: global, update_config: {monitor: 1s, failure_action: pause}}}
  job: {<<: *box, command: echo run, deploy: {mode: replicated-job}}
  jobs: {<<: *box, command: echo run, deploy: {mode: global-job}}
  joined: {<<: *box, networks: [outer], pull_policy: if_not_present, ports: ["18090:90/udp"]}
  small: {<<: *box, mem_limit: 64m}
  few: {<<: *box, pids_limit: 50}
  slow: {<<: *box, cpus: 0.1, network_mode: default}
networks: {outer: {external: true, name: neighbour_shared}}
END
up

await 'logs global | grep run && logs job | grep run && logs jobs | grep run'
see 'include' 'execute included cat /note'
see 'mode global' 'logs global'
see 'mode replicated-job' 'logs job'
see 'mode global-job' 'logs jobs'
can 'pull_policy if_not_present' 'execute joined true'
see 'external network' 'await "execute joined wget -qO- http://proxy"; execute joined wget -qO- http://proxy'
can 'another project without an external network' 'execute global timeout 2 wget -qO- http://proxy'

# The image has no UDP server, but the kernel counts datagrams for closed ports.
unanswered() { execute joined awk '/^Udp: [0-9]/ {print $3}' /proc/net/snmp </dev/null; }
before=$(unanswered)
can 'ports with UDP' 'await "echo >/dev/udp/127.0.0.1/18090; test \$(unanswered) -gt $((before + 2))"'

inside slow <<'END'
can 'cpus slows a busy loop' 'time -p timeout 3 sh -c "while :; do :; done" 2>&1 | grep "^user 0\.[0-5]"'
END
can 'allocating less than mem_limit' 'execute small dd if=/dev/zero of=/dev/null bs=16M count=1'
can 'allocating more than mem_limit' 'execute small dd if=/dev/zero of=/dev/null bs=300M count=1'
inside few <<'END'
can 'starting more processes than pids_limit' 'sh -c "for i in \$(seq 60); do sleep 3 & done" >/dev/null 2>&1'
END

down
inNeighbour down
