# Absolute paths, single files and other mounts that projects' own files have. The host may use $HOST_PATHS.
data=${HOST_PATHS:-$PWD}
host=${HOST_NAME:-host1}
mkdir -p "$data/moved/sub"
echo old | tee "$data/moved/sub/file" "$data/single.conf" single.db dated >/dev/null
chown -R 1000:33 "$data/moved" "$data/single.conf" single.db
touch -d 2020-01-01 dated "$data/moved/sub/file"
ln "$data/moved/sub/file" "$data/moved/twin"
compose <<END
x-colloid: {host: {$host: [$data]}, replicate: [$data/moved, ./single.db]}
services:
  tied:
    <<: *box
    hostname: mail.example.com
    cap_add: [SYS_ADMIN]
    volumes:
      - $data/new/config:/config
      - $data/single.conf:/single.conf
      - $data/disks:/disks
      - /etc/localtime:/etc/localtime
      - /dev/urandom:/dev/random
      - ./dated:/dated:ro
  moved:
    <<: *box
    volumes: ["$data/moved:/data", "$data/moved/sub:/sub", "./single.db:/single.db", "plain:/plain", /anonymous]
  heir: {<<: *box, volumes_from: ["moved:ro"]}
volumes: {plain: {driver_opts: {type: "", o: "", device: ""}}}
END
if [ "$COMPOSE" = colloid ]; then up --import-from "$host"; else up; fi

inside tied <<'END'
see 'a missing directory of the host' 'stat -c %u:%g:%a /config; chown 1000 /config && echo changed'
see 'a file of the host' 'echo new >>/single.conf; stat -c %u:%g /single.conf'
see 'a disk below a directory of the host' 'cat /disks/second/file'
can 'the time zone of the host' 'test -s /etc/localtime'
see '/dev/urandom as /dev/random' 'head -c 5 /dev/random | wc -c'
see 'a file of a user above 65535' 'echo changed >>/large-id && chown 5 /large-id && cat /large-id'
see 'hostname with dots' 'hostname; hostname -f; grep mail /etc/hosts | xargs | cut -d" " -f2-'
see '/etc/mtab' 'readlink /etc/mtab'
can 'a mounted file keeps its time' 'date -r /dated | grep -E "2019|2020"'
can 'cap_add SYS_ADMIN' 'hostname other'
END
see 'writes reach a file of the host' "cat $data/single.conf"

inside moved <<'END'
see 'an imported directory' 'stat -c %u:%g:%a /data /data/sub/file; cat /data/sub/file'
can 'hard links in an imported directory' 'test /data/twin -ef /data/sub/file'
see 'a directory inside another mount' 'echo shared >/sub/new; cat /data/sub/new'
see 'a replicated file' 'echo new >>/single.db; stat -c %u:%g /single.db; echo inherited >/anonymous/file'
can 'empty driver_opts' 'touch /plain/file'
END
see 'volumes_from' 'execute heir cat /anonymous/file /sub/new'
can 'writing with volumes_from ro' 'execute heir touch /anonymous/other'

down
up
see 'a replicated file after down and up' 'execute moved cat /single.db'
see 'an imported directory after down and up' 'execute moved ls /sub'
