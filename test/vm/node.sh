#!/bin/sh
# Usage: node N COMMAND   runs a shell command as root on VM N
#        node N off|on    cuts or restores its power
#        node lan COMMAND runs a command of this host on the VMs' network
lan() { nsenter -n -t "$(cat "$(dirname "$0")/pid")" "$@"; }
monitor() { (printf '%s\n' "$@"; sleep 1) | lan busybox nc 127.0.0.1 "230$n" >/dev/null; }
n=$1
shift
case "$n $*" in
lan*) lan "$@" ;;
?" off") monitor stop system_reset ;;
?" on") monitor cont ;;
*) printf '(%s\n) </dev/null 2>&1; echo exit $?; exit\n' "$*" | lan busybox nc "192.168.77.$n" 23 ;;
esac
