# What a process sees of its environment.
printf 'FROM_FILE="two words"\nBOTH=file\n' >plain.env
printf 'RAW="$kept" # too\n' >raw.env
echo DOTENV=interpolated >.env
echo 'services: {base: {environment: {INHERITED: extended}}}' >base.yaml
echo 'services: {set: {environment: {OVERRIDDEN: override}}}' >compose.override.yaml
export PASSED=shell
compose <<'END'
services:
  plain:
    <<: *box
    pull_policy: missing
    platform: linux
    ipc: private
    runtime: runc
    cpu_quota: 190000
    cpu_period: 100000
  set:
    <<: *box
    extends: {file: base.yaml, service: base}
    environment: {BOTH: key, EMPTY: "", PASSED: null, UNSET: null, LINES: "a\nb", DOTENV: $DOTENV, dotted.name: x}
    env_file: [plain.env, {path: raw.env, format: raw}, {path: missing.env, required: false}]
    user: app
    group_add: [redis, 4321]
    working_dir: /new/directory
    hostname: mail
    domainname: example.org
    read_only: true
    shm_size: 16m
    ulimits: {nofile: {soft: 1000, hard: 2000}}
    sysctls: {net.core.somaxconn: 777}
    security_opt: ["no-new-privileges:true"]
    cpus: 1
    mem_limit: 500g
    mem_reservation: 16m
  init:
    <<: *box
    init: true
    cap_drop: [ALL]
    cap_add: [CHOWN]
    pids_limit: 40
    devices: ["/dev/fuse:/dev/granted"]
  limited:
    <<: *box
    user: "1234"
    cgroup: private
    deploy:
      update_config: {monitor: 1s}
      resources:
        limits: {cpus: "1", memory: 64m, pids: 100}
        reservations: {cpus: "0.1", memory: 16m}
  arguments: {<<: *box, image: "${IMAGES}entry", command: 'one "two words"'}
  entrypoint: {<<: *box, image: "${IMAGES}entry", entrypoint: [echo, replaced]}
  cleared: {<<: *box, image: "${IMAGES}entry", entrypoint: [], command: [echo, alone]}
END
can 'limits that add up to more than the host has' up

inside plain <<'END'
see 'default user' 'id -u; id -g'
see 'default working directory' pwd
see 'default umask' 'grep Umask /proc/1/status'
see 'variables of the image' 'echo $FROM_IMAGE $PATH $HOME'
can 'HOSTNAME is the host name' 'test $HOSTNAME = $(hostname) -a $HOSTNAME = $(cat /etc/hostname)'
see 'the command is PID 1' 'cat /proc/1/comm'
see 'standard input' 'readlink /proc/1/fd/0'
see 'ignored and blocked signals' 'grep -E "SigIgn|SigBlk" /proc/1/status'
can '/.dockerenv' 'test -f /.dockerenv'
see 'standard devices' 'cd /dev; ls -d fd full mqueue null ptmx pts random shm stderr stdin stdout tty urandom zero'
see 'default size of /dev/shm' 'df -k /dev/shm | awk "NR == 2 {print \$2}"'
can 'writing to /etc/hosts' 'echo "192.0.2.9 added" >>/etc/hosts'
can 'changing to another user' 'su app -c true'
see 'default capabilities' 'grep CapEff /proc/1/status'
see 'set-user-ID programs' 'grep NoNewPrivs /proc/1/status'
can 'user IDs above 65535' 'touch /tmp/file; chown 100000 /tmp/file'
can '/sys/class/net' 'test -e /sys/class/net/eth0'
echo logged >/proc/1/fd/1
END
await 'logs plain | grep logged'
see 'output to /proc/1/fd/1' 'logs plain'
see 'exec with input and an exit code' 'echo input | execute plain sh -c "cat; exit 7"; echo $?'

inside set <<'END'
see 'environment' 'echo "[${EMPTY-unset}] $PASSED ${UNSET-unset} $LINES"; tr "\0" "\n" </proc/1/environ | grep dotted'
see 'env_file' 'echo $FROM_FILE $BOTH'
see 'env_file with format raw' 'echo $RAW'
see '.env' 'echo $DOTENV'
see 'extends' 'echo $INHERITED'
see 'override file' 'echo $OVERRIDDEN'
see 'user' 'id -u; id -g'
see 'group_add' 'grep Groups /proc/1/status | grep -owE "998|4321"'
see 'group_add in exec' 'id -G | tr " " "\n" | sort -n'
see 'working_dir' 'pwd; stat -c %u:%a .'
see 'hostname' hostname
see 'domainname' 'cat /proc/sys/kernel/domainname; awk "/mail/ {print \$2, \$3; exit}" /etc/hosts'
can 'read_only' 'touch /tmp/file'
see 'shm_size' 'df -k /dev/shm | awk "NR == 2 {print \$2}"'
see 'ulimits' 'grep "open files" /proc/1/limits'
see 'sysctls' 'cat /proc/sys/net/core/somaxconn'
see 'security_opt no-new-privileges' 'grep NoNewPrivs /proc/1/status'
see 'low ports for any user' 'cat /proc/sys/net/ipv4/ip_unprivileged_port_start'
END

inside init <<'END'
can 'init' 'test $(pidof sleep) != 1'
see 'cap_add and cap_drop' 'grep CapEff /proc/$(pidof sleep)/status'
see 'devices' 'stat -c %t:%T /dev/granted'
END

inside limited <<'END'
see 'user that the image lacks' 'id -u; id -g; echo $HOME'
END

for service in arguments entrypoint cleared; do
	await "logs $service | grep ."
done
see 'command' 'logs arguments'
see 'entrypoint' 'logs entrypoint'
see 'empty entrypoint' 'logs cleared'
