# Behaviours in which users have found Podman to differ from Docker. The numbers are those of Podman's issue tracker.
compose <<'END'
services:
  plain: {<<: *box, tmpfs: [/seed, /owned]}
  unknown: {<<: *box, user: "1011:1012", working_dir: /new/directory, group_add: ["77"], volumes: ["fresh:/fresh/data"]}
  named: {<<: *box, user: app, working_dir: /owned, volumes: ["linked:/linked"]}
  sealed: {<<: *box, read_only: true}
  first: {<<: *box, volumes: ["passed:/absent"]}
  second: {<<: *box, depends_on: [first], volumes: ["passed:/owned"]}
  job: {<<: *box, command: sh -c "echo >>/runs/count", volumes: ["runs:/runs"]}
  after: {<<: *box, depends_on: {job: {condition: service_completed_successfully}}, volumes: ["runs:/runs"]}
volumes: {fresh: {}, linked: {}, passed: {}, runs: {}}
END
up

inside plain <<'END'
see 'IPv6 names in /etc/hosts' 'grep ip6- /etc/hosts' # 13748
see 'a tmpfs over files of the image' 'ls /seed' # 1413, 20310
see 'mode of a tmpfs over a directory of the image' 'stat -c %u:%a /seed /owned'
can '/run is a tmpfs' 'grep " /run " /proc/mounts' # 3120
see 'owner and mode of /' 'stat -c %u:%a /'
see 'variables that name the engine or a terminal' 'env | grep -E "^(container|TERM)="'
can 'exec leads a process group' 'test $(cut -d" " -f5 /proc/$$/stat) = $$' # 25065
can 'creating a device node' 'mknod /node c 1 3'
can 'creating a named pipe' 'mkfifo /pipe'
can 'chroot' 'chroot / true'
can 'renaming a directory of the image' 'mv /www /moved && test -e /moved/index.html'
see 'modes in /dev' 'stat -Lc %n:%a /dev/shm /dev/mqueue /dev/ptmx /dev/tty'
END

inside unknown <<'END'
see 'HOME of an unknown user with working_dir' 'echo $HOME' # 13132
can 'an unknown user is added to /etc/passwd' 'grep 1011 /etc/passwd' # 8757
see 'owner of a new working_dir' 'stat -c %u:%g:%a /new /new/directory'
see 'owner of a volume at a new path' 'stat -c %u:%g:%a /fresh /fresh/data' # 22571
can 'a user reopens the output of PID 1' 'echo >/proc/1/fd/1'
see 'capabilities of a user' 'grep -E "Cap(Inh|Prm|Eff|Amb)" /proc/self/status'
END

inside named <<'END'
see 'exec in a private working_dir' 'pwd; id -u' # 3838
see 'a volume at a link of the image' 'touch /linked/new; ls /seed; grep -c " /seed " /proc/mounts'
END

can 'writing to /tmp with read_only' 'execute sealed touch /tmp/file'
can 'writing to /dev/shm with read_only' 'execute sealed touch /dev/shm/file'
can 'writing to /etc/hosts with read_only' 'execute sealed sh -c "echo >>/etc/hosts"'
see 'an empty volume takes the owner of its second mount point' 'execute second stat -c %u:%a /owned' # 19652
see 'exit code of exec for a directory' 'execute plain /etc >&2; echo $?' # 7236
see 'exit code of exec for a missing program' 'execute plain absent >&2; echo $?' # 367
see 'exit code of exec after a signal' 'execute plain sh -c "kill -9 \$\$"; echo $?'

control stop
control start
see 'a completed job after stop and start' 'execute after grep -c "" /runs/count'

# The file does not show that a service creates a device node, so that difference is announced when the service fails.
down
compose <<<'services: {maker: {<<: *box, command: mknod /node c 1 3, restart: "no"}}'
up --wait
