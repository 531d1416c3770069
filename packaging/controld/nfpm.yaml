# Used by packaging/build, which stages the files in root/.
name: colloid-controld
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
  optional Raft control plane for Colloid
  controld orders and signs changes of workloads, and records them in an
  audit ledger. Install it on one, three or five cells of a cluster.
depends: [colloid]
rpm:
  buildhost: localhost
contents:
  - {src: root/usr/lib/colloid/controld, dst: /usr/lib/colloid/controld}
  - {src: root/usr/lib/systemd/system/*, dst: /usr/lib/systemd/system/}
  - {src: root/etc/colloid/*, dst: /etc/colloid/, type: config|noreplace}
  - {src: root/usr/share/doc/colloid-controld, dst: /usr/share/doc/colloid-controld, type: tree}
  - {src: changelog.Debian.gz, dst: /usr/share/doc/colloid-controld/, packager: deb}
  - src: packaging/lintian-overrides
    dst: /usr/share/lintian/overrides/colloid-controld
    packager: deb
    file_info: {mode: 0o644}
scripts:
  postinstall: packaging/scripts/postinstall
  preremove: packaging/scripts/preremove
  postremove: packaging/scripts/postremove
