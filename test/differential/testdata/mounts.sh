# Mounts and their metadata.
mkdir -p conf/empty conf/private conf/cache nothing data inner
echo site >conf/site.conf
echo key >conf/private/key
echo hidden >conf/cache/hidden
printf '#!/bin/sh\necho ran\n' >conf/script
ln -s site.conf conf/link
ln -s /etc/passwd conf/absolute
echo single | tee single writable inner/file secret data/file >/dev/null
chown -R 1000:33 conf/private single data secret
chmod 600 conf/private/key single
chmod 640 secret
chmod 750 conf/private conf/script
export TOKEN=token
compose <<'END'
services:
  copies:
    <<: *box
    volumes:
      - ./conf:/etc/conf.d:ro
      - {type: tmpfs, target: /etc/conf.d/cache, tmpfs: {size: 2m}}
      - {type: bind, source: ./nothing, target: /seed, read_only: true, consistency: cached, bind: {create_host_path: false}}
      - ./single:/etc/single:ro
      - ./writable:/etc/writable
    tmpfs: [/scratch, "/options:uid=1000,gid=33,mode=750,size=1m,exec,noatime"]
    secrets: [file, {source: variable, target: renamed, uid: "1000", gid: "33", mode: 0o400}]
    configs: [inline]
  proxy:
    <<: *box
    volumes: ["shared:/static:ro", "bare:/unused"]
  app:
    <<: *box
    depends_on: [proxy]
    volumes:
      - shared:/seed
      - shared:/again
      - {type: volume, source: bare, target: /etc/conf.d, volume: {nocopy: true}}
      - /owned
      - ./inner:/owned/inner:ro
      - ./data:/data
      - ./absent:/www
volumes: {shared: {driver: local}, bare: {name: named-bare}}
secrets: {file: {file: ./secret}, variable: {environment: TOKEN}}
configs: {inline: {content: "value $TOKEN"}}
END
up

inside copies <<'END'
cd /etc/conf.d
see 'a directory hides that of the image' ls
see 'an empty directory hides that of the image' 'ls /seed'
see 'owners and modes in a directory' 'stat -c %n:%u:%g:%a . private private/key script'
see 'a private key in a directory' 'su app -c "cat /etc/conf.d/private/key"'
see 'links in a directory' 'readlink link; readlink absolute; cat link'
see 'a script in a directory' ./script
can 'adding to a read-only directory' 'touch new'
see 'a mount inside a read-only directory' 'touch cache/new; ls cache'
see 'owner and mode of a file' 'stat -c %u:%g:%a /etc/single'
can 'writing to a mounted file' 'echo more >>/etc/writable'
see 'tmpfs' 'stat -c %u:%g:%a /scratch'
can 'running a program from a tmpfs' 'cp script /scratch; /scratch/script'
see 'tmpfs options' 'stat -c %u:%g:%a /options; cp script /options; /options/script'
see 'tmpfs size' 'df -k /options cache | awk "NR > 1 {print \$2}"'
see 'secret from a file' 'cat /run/secrets/file; stat -c %u:%g:%a /run/secrets/file'
see 'secret from a variable' 'stat -c %u:%g:%a /run/secrets/renamed; cat /run/secrets/renamed'
see 'config with content' 'stat -c %u:%g:%a /inline; cat /inline'
END

inside app <<'END'
see 'a volume gets the files of the image' 'cd /seed; stat -c %n:%u:%a . *; readlink link'
see 'one volume at two paths' 'echo both >/again/new; cat /seed/new'
see 'nocopy' 'ls /etc/conf.d'
see 'anonymous volume' 'stat -c %u:%a /owned'
see 'a read-only directory inside a volume' 'cat /owned/inner/file'
see 'writable directory' 'cat /data/file; stat -c %u:%g:%a /data /data/file; touch /data/new'
see 'writable directory that does not exist' 'ls /www'
END

inside proxy <<'END'
see 'a shared volume whose reader starts first' 'ls /static'
can 'writing to a read-only volume' 'touch /static/other'
END

echo edited >conf/site.conf
up
see 'an edit of a mounted file after the next apply' 'execute copies cat /etc/conf.d/site.conf'
