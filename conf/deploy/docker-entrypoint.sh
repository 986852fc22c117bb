#!/bin/sh
# The entry point of the image with Apache RocketMQ's layout. The first argument or NODE_ROLE can name a server.
case ${1:-} in
  nameserver | broker | controller) role=$1 ;;
  *) role=${NODE_ROLE:-} ;;
esac
case $role in
  nameserver) launcher=mqnamesrv ;;
  broker) launcher=mqbroker ;;
  controller)
    echo "Quorate has no controller, because a Raft group elects its own leader; see docs/operate/migration.md" >&2
    exit 1
    ;;
  *) exec "$@" ;;
esac
# With NODE_ROLE, the first argument is the image's default command, unless it is an option.
case ${1:--} in -*) ;; *) shift ;; esac
exec "$(dirname "$0")/$launcher" "$@"
