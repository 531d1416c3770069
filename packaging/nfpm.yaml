# Used by packaging/build, which stages the files in root/.
name: colloid
arch: ${ARCH}
version: ${VERSION}
version_schema: none
release: "1"
section: admin
priority: optional
maintainer: ${MAINTAINER}
license: BUSL-1.1
umask: 0o022
description: |-
  cluster orchestrator without a control plane
  Colloid runs containers, processes and WebAssembly modules on a cluster
  of equal machines, and keeps them running when a machine fails.
recommends: [ca-certificates, restic]
overrides:
  deb:
    depends: ["systemd (>= 249.8)", e2fsprogs]
  rpm:
    depends: ["systemd >= 249.8", e2fsprogs]
rpm:
  buildhost: localhost
contents:
  - {src: root/usr/bin/colloid, dst: /usr/bin/colloid}
  - {src: root/usr/lib/colloid, dst: /usr/lib/colloid, type: tree}
  - {src: root/usr/lib/systemd/system/*, dst: /usr/lib/systemd/system/}
  - {src: root/usr/lib/sysusers.d/*, dst: /usr/lib/sysusers.d/}
  - {src: root/usr/lib/tmpfiles.d/*, dst: /usr/lib/tmpfiles.d/}
  - {dst: /etc/colloid, type: dir}
  - {src: root/etc/colloid/*, dst: /etc/colloid/, type: config|noreplace}
  - {src: root/etc/apparmor.d/*, dst: /etc/apparmor.d/, type: config|noreplace}
  - {src: root/etc/needrestart/conf.d/*, dst: /etc/needrestart/conf.d/, type: config|noreplace}
  - {src: root/usr/share/colloid, dst: /usr/share/colloid, type: tree}
  - {src: root/usr/share/doc/colloid, dst: /usr/share/doc/colloid, type: tree}
  - {src: root/usr/share/man/man1/*, dst: /usr/share/man/man1/}
  - {src: root/usr/share/bash-completion/completions/*, dst: /usr/share/bash-completion/completions/}
  - {src: root/usr/share/fish/vendor_completions.d/*, dst: /usr/share/fish/vendor_completions.d/}
  - {src: root/usr/share/zsh/site-functions/*, dst: /usr/share/zsh/site-functions/, packager: rpm}
  - {src: root/usr/share/zsh/site-functions/*, dst: /usr/share/zsh/vendor-completions/, packager: deb}
  - {src: changelog.Debian.gz, dst: /usr/share/doc/colloid/, packager: deb}
  - {src: packaging/lintian-overrides, dst: /usr/share/lintian/overrides/colloid, packager: deb, file_info: {mode: 0o644}}
scripts:
  preinstall: packaging/scripts/preinstall
  postinstall: packaging/scripts/postinstall
  preremove: packaging/scripts/preremove
  postremove: packaging/scripts/postremove
